//! Asks the control planes for a preview of the add-ons in an upgrade path. The preview shows what
//! would change in the cluster.

use std::time::Duration;

use liftlock_core::plan::addons::applied_by;
use liftlock_core::plan::gates;
use liftlock_core::plan::path::Path;
use liftlock_core::plan::refusal::Refusal;
use liftlock_proto::plan::Plan;
use liftlock_proto::v1;
use liftlock_proto::v1::asked::Kind as Asked;
use liftlock_proto::v1::reply::Kind;

use super::Keeper;

/// The time limit for one control plane to preview the changes that the add-ons would make.
const LIMIT: Duration = Duration::from_mins(2);

impl Keeper {
    /// Asks a control plane for a preview of each stop's add-ons. A preview shows how the add-ons
    /// would change the cluster if they were applied now. Nothing is applied.
    pub async fn preview_addons(&self, path: &Path) -> Vec<v1::StopAddons> {
        let mut previews = Vec::new();
        for plan in path.plans() {
            previews.extend(self.preview_of(plan).await);
        }
        previews
    }

    async fn preview_of(&self, plan: &Plan) -> Option<v1::StopAddons> {
        let (node, version, digest) = applied_by(plan)?;
        let wanted = v1::PreviewAddons { version: version.to_string(), digest: digest.to_owned() };
        let asked = v1::Asked { kind: Some(Asked::PreviewAddons(wanted)) };
        let (changes, unknown) = match self.ask(&node.name, asked, LIMIT).await.map(|reply| reply.kind) {
            Ok(Some(Kind::Addons(preview))) => (preview.changes, String::new()),
            Ok(_) => {
                let why = format!(
                    "cannot preview the add-on manifests. Cause: the agent on {0} sent an unexpected \
                     response. Hint: Install the same version of Liftlock on {0} and on the coordinator",
                    node.name
                );
                (Vec::new(), why)
            }
            Err(error) => (Vec::new(), error.to_string()),
        };
        Some(v1::StopAddons {
            to_version: plan.to_version.to_string(),
            node: node.name.to_string(),
            digest: digest.to_owned(),
            changes,
            unknown,
        })
    }
}

/// Checks the add-ons of the path's first stop. Returns a refusal for each add-on object that the
/// API server would reject now. Without this check, such an object would halt the upgrade halfway.
/// The add-ons of later stops cannot be checked, because the API server will have another version
/// by then.
pub fn refused(path: &Path, previews: &[v1::StopAddons]) -> Vec<Refusal> {
    let first = path.first.to_version.to_string();
    let of_first = previews.iter().filter(|stop| stop.to_version == first);
    let refusal = |stop: &v1::StopAddons, change: &v1::AddonChange| {
        Refusal::of(
            &gates::request::ADDONS_REFUSED,
            format!(
                "the API server refuses the {} in the add-on manifest for {} (file {} on {}). Cause: {}. \
                 Hint: Correct the manifest on every control plane. Hint: If another tool owns the changed \
                 fields, make that tool release them. To overwrite them instead, set `take-over = true` under \
                 [addons] in agent.toml",
                change.object, stop.to_version, change.file, stop.node, change.message
            ),
        )
    };
    of_first
        .flat_map(|stop| {
            let refused = stop.changes.iter().filter(|one| one.kind() == v1::AddonChangeKind::Refused);
            refused.map(move |change| refusal(stop, change))
        })
        .collect()
}
