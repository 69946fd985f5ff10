//! The form that a policy has in the store, in a plan's hash and in gRPC messages. It has an optional
//! field for each [`PlanKind`]. Only this module sees these fields.

use serde::{Deserialize, Serialize};

use crate::blocked::OnBlocked;
use crate::control_planes::ControlPlanes;
use crate::convert::{MessageError, is_default};
use crate::maintenance::{Maintenance, RebootPolicy, WantedRuntime};
use crate::node_hooks::NodeHooks;
use crate::plan::{self, OnFailure, PlanKind, Replacement};
use crate::version::KubernetesVersion;
use crate::workers::Workers;
use crate::{general_options, same_fields, v1};

macro_rules! define_flat_policy {
    ($(#[$about:meta] $Group:ident {$(
        $(#[$doc:meta])+
        $name:ident: $Type:ty = $default:expr,
            stored $stored:tt, document $document:tt, flag $flag:tt $(, output $output:tt)?;
    )+})+) => {
        /// Hashes and signatures cover the order of these fields.
        #[derive(Serialize, Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
        pub(crate) struct Policy {
            $($(#[serde $stored] $name: $Type,)+)+
            #[serde(skip_serializing_if = "is_default")]
            workers: Workers,
            #[serde(skip_serializing_if = "is_default")]
            control_planes: ControlPlanes,
            #[serde(skip_serializing_if = "Option::is_none")]
            replacement: Option<Replacement>,
            #[serde(skip_serializing_if = "is_default")]
            on_blocked: OnBlocked,
            #[serde(skip_serializing_if = "is_default")]
            node_hooks: NodeHooks,
            #[serde(skip_serializing_if = "Option::is_none")]
            undoes: Option<KubernetesVersion>,
            #[serde(skip_serializing_if = "is_default")]
            generation: u32,
            #[serde(skip_serializing_if = "Option::is_none")]
            maintenance: Option<Maintenance>,
        }

        impl From<plan::Policy> for Policy {
            fn from(policy: plan::Policy) -> Self {
                let plan::Policy { kind, $($($name,)+)+ workers, control_planes, on_blocked, node_hooks, generation } =
                    policy;
                let (undoes, maintenance, replacement) = match kind {
                    PlanKind::Upgrade => (None, None, None),
                    PlanKind::Undo { from } => (Some(from), None, None),
                    PlanKind::Maintenance(maintenance) => (None, Some(maintenance), None),
                    PlanKind::Replacement(replacement) => (None, None, Some(replacement)),
                };
                Self {
                    $($($name,)+)+
                    workers, control_planes, replacement, on_blocked, node_hooks, undoes, generation, maintenance
                }
            }
        }

        impl TryFrom<Policy> for plan::Policy {
            type Error = MessageError;

            fn try_from(flat: Policy) -> Result<Self, MessageError> {
                let Policy {
                    $($($name,)+)+
                    workers, control_planes, replacement, on_blocked, node_hooks, undoes, generation, maintenance
                } = flat;
                let kind = match (undoes, maintenance, replacement) {
                    (None, None, None) => PlanKind::Upgrade,
                    (Some(from), None, None) => PlanKind::Undo { from },
                    (None, Some(maintenance), None) => PlanKind::Maintenance(maintenance),
                    (None, None, Some(replacement)) => PlanKind::Replacement(replacement),
                    _ => return Err(MessageError::of(SEVERAL_KINDS)),
                };
                Ok(Self { kind, $($($name,)+)+ workers, control_planes, on_blocked, node_hooks, generation })
            }
        }

        same_fields! {
            Policy {
                $($($name,)+)+
                workers: nested, control_planes: nested, replacement: option, on_blocked, node_hooks: nested,
                undoes: option, generation, maintenance: option
            }
        }
    };
}
general_options!(define_flat_policy);

const SEVERAL_KINDS: &str = "a policy may set only one of `undoes`, `maintenance` and `replacement`";

impl Default for Policy {
    fn default() -> Self {
        plan::Policy::default().into()
    }
}

impl From<plan::Policy> for v1::Policy {
    fn from(policy: plan::Policy) -> Self {
        Policy::from(policy).into()
    }
}

impl TryFrom<v1::Policy> for plan::Policy {
    type Error = MessageError;

    fn try_from(message: v1::Policy) -> Result<Self, MessageError> {
        Policy::try_from(message)?.try_into()
    }
}

#[cfg(test)]
mod tests {
    use crate::plan::Policy;
    use crate::v1;

    const DEFAULT: &str = concat!(
        r#""drainTimeoutSeconds":600,"deleteUnmanagedPods":false,"deleteEmptyDirData":false,"#,
        r#""ignorePreflightErrors":[],"accepted":[],"onFailure":"halt""#
    );

    /// A plan's hash covers this text, so a new option must not change it.
    #[test]
    fn policy_of_each_kind_keeps_its_released_form() {
        assert_eq!(serde_json::to_string(&Policy::default()).unwrap(), format!("{{{DEFAULT}}}"));
        for rest in [
            r#""replacement":{"old":"w1","with":"n1"},"onBlocked":"force","generation":1"#,
            r#""onBlocked":"force","undoes":"v1.36.2","generation":1"#,
            r#""generation":1,"maintenance":{"nodes":[],"selector":null,"renewCertificates":true,"number":4}"#,
        ] {
            let released = format!("{{{DEFAULT},{rest}}}");
            let policy: Policy = serde_json::from_str(&released).unwrap();
            let sent = Policy::try_from(v1::Policy::from(policy)).unwrap();
            assert_eq!(serde_json::to_string(&sent).unwrap(), released);
        }
    }

    #[test]
    fn policy_of_two_kinds_is_refused() {
        let (undoes, maintenance) = (Some("v1.36.2".to_owned()), Some(v1::Maintenance::default()));
        let both = Policy::try_from(v1::Policy { undoes, maintenance, ..v1::Policy::default() });
        assert_eq!(both.unwrap_err().to_string(), super::SEVERAL_KINDS);
    }
}
