//! Finds the folders with an image's files. CRI cannot tell them, and a container of the agent's own
//! would not last: the kubelet removes pods that it does not know.

use std::collections::HashMap;
use std::iter::successors;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{ContainerRuntime as _, Files, HostError, HostResult};
use liftlock_proto::argv;
use serde::Deserialize;

use crate::runtime::{RealRuntime, StoredImage};
use crate::system::programs::Programs;

/// The time limit for `ctr`.
const LIMIT: Duration = Duration::from_mins(1);

/// The layers of an image, the topmost first.
pub(super) async fn of(
    image: &str,
    runtime: &RealRuntime,
    programs: &Programs,
) -> HostResult<Vec<Utf8PathBuf>> {
    let (layers, why_not) = match runtime.stored_image(image).await? {
        None => (None, "the node lacks it"),
        Some(StoredImage { chain_id: Some(chain_id), .. }) => (
            of_containerd(&chain_id, &runtime.socket().await?, programs).await?,
            "containerd does not use the snapshotter overlayfs",
        ),
        Some(StoredImage { id, .. }) => (
            of_cri_o(&id, runtime.image_store().await?.folder, runtime.files.as_ref()).await?,
            "it is not in the main store of a CRI-O with the driver overlay",
        ),
    };
    layers.ok_or_else(|| HostError::Malformed {
        what: format!("cannot get at the files of the image {image}"),
        why: why_not.to_owned(),
    })
}

async fn of_containerd(
    chain_id: &str,
    socket: &Utf8Path,
    programs: &Programs,
) -> HostResult<Option<Vec<Utf8PathBuf>>> {
    let (view, remove) = (argv::ctr_view(socket.as_str(), chain_id), argv::ctr_remove_view(socket.as_str()));
    // The view exists only if an agent was killed between the two commands that follow.
    drop(programs.output(&remove, LIMIT).await);
    let mounts = programs.output(&view, LIMIT).await?;
    // containerd's garbage collector removes the view too, and is sometimes faster.
    drop(programs.output(&remove, LIMIT).await);
    Ok(in_mounts(&mounts))
}

/// Reads the output of `ctr snapshots view --mounts`. An image with one layer is a bind mount.
fn in_mounts(mounts: &str) -> Option<Vec<Utf8PathBuf>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Mount {
        r#type: String,
        source: String,
        options: Vec<String>,
    }
    let [mount]: [Mount; 1] = serde_json::from_str(mounts).ok()?;
    let lower = mount.options.iter().find_map(|option| option.strip_prefix("lowerdir="));
    let folders = if mount.r#type == "bind" { &mount.source } else { lower? };
    Some(folders.split(':').map(Into::into).collect())
}

/// CRI-O has no command that shows layers, so this reads the lists of its store. `images` is the folder
/// that CRI-O reports for its images, whose name starts with that of the storage driver.
async fn of_cri_o(
    id: &str,
    images: Option<Utf8PathBuf>,
    files: &dyn Files,
) -> HostResult<Option<Vec<Utf8PathBuf>>> {
    let Some(images) = images.filter(|folder| folder.ends_with("overlay-images")) else { return Ok(None) };
    let image_list = files.read(&images.join("images.json")).await?.unwrap_or_default();
    let layer_list =
        files.read(&images.with_file_name("overlay-layers/layers.json")).await?.unwrap_or_default();
    let folder = |layer: String| images.with_file_name("overlay").join(layer).join("diff");
    Ok(in_lists(id, &image_list, &layer_list).map(|layers| layers.into_iter().map(folder).collect()))
}

/// The IDs of an image's layers, according to CRI-O's images.json and layers.json.
fn in_lists(image: &str, images: &[u8], layers: &[u8]) -> Option<Vec<String>> {
    /// An image names its topmost layer, and a layer names the one below it.
    #[derive(Deserialize)]
    struct Entry {
        id: String,
        #[serde(alias = "layer")]
        parent: Option<String>,
    }
    let parents = |list| -> Option<HashMap<_, _>> {
        let entries: Vec<Entry> = serde_json::from_slice(list).ok()?;
        Some(entries.into_iter().map(|entry| (entry.id, entry.parent)).collect())
    };
    let (top, mut below) = (parents(images)?.remove(image)??, parents(layers)?);
    Some(successors(Some(top), |layer| below.remove(layer)?).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_are_read_from_the_lists_of_a_real_cri_o() {
        let images = include_bytes!("../../../../tests/fixtures/v1.33/cri-o/images.json");
        let layers = include_bytes!("../../../../tests/fixtures/v1.33/cri-o/layers.json");
        let kube_proxy = "31bb2802894e4b5e8b6f4b768f90c1f7c4901be726bc8462980bd186193b9e33";
        let found = in_lists(kube_proxy, images, layers).unwrap();
        assert_eq!(found.iter().map(|id| id.get(..6).unwrap()).collect::<Vec<_>>(), ["3570e6", "4a9a0d"]);
        assert_eq!(in_lists("another", images, layers), None);
    }

    #[test]
    fn layers_are_read_from_the_view_of_a_real_containerd() {
        let layers =
            in_mounts(include_str!("../../../../tests/fixtures/v1.33/rehearsal/ctr-view/stdout")).unwrap();
        assert!(layers.len() == 2 && layers.iter().all(|layer| layer.ends_with("fs")), "{layers:?}");
        let one = r#"[{"Type": "bind", "Source": "/s/1/fs", "Options": ["ro", "rbind"]}]"#;
        assert_eq!(in_mounts(one), Some(vec!["/s/1/fs".into()]));
        assert_eq!(in_mounts(r#"[{"Type": "ext4", "Source": "/dev/mapper/x", "Options": []}]"#), None);
    }
}
