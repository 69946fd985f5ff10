//! The hooks in an `UpgradePlan` document. Each value is checked while it is parsed.

use http::Uri;
use http::uri::Scheme;
use liftlock_core::rollout::hooks::{Hook, Hooks, Target};
use liftlock_proto::convert::is_default;
use liftlock_proto::node_hooks::{MAX_NAME_LEN, NAME_PATTERN, NodeHook, NodeHooks, check_name};
use liftlock_proto::{named, same_fields};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::values::{Seconds, ValueError, unchecked};

/// The default time limit of a hook, in seconds.
const TIMEOUT_SECONDS: u32 = 300;

/// Hooks that are called before and after each plan, pool and node. While a hook is failing, no
/// further node is upgraded.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct HooksSpec {
    /// Called before the first node of the plan is upgraded. In an upgrade over several minor
    /// versions, these hooks are called for each version.
    #[serde(skip_serializing_if = "is_default")]
    pub before_plan: HookList,
    /// Called after all nodes of the plan are upgraded, or after the rollout has ended early. In an
    /// upgrade over several minor versions, these hooks are called for each version.
    #[serde(skip_serializing_if = "is_default")]
    pub after_plan: HookList,
    /// Called for each pool of workers, before the pool's first node is upgraded.
    #[serde(skip_serializing_if = "is_default")]
    pub before_pool: HookList,
    /// Called after each pool, when all of its workers are upgraded or skipped.
    #[serde(skip_serializing_if = "is_default")]
    pub after_pool: HookList,
    /// Called before each node is upgraded. The coordinator's hooks run first, then the node's own
    /// hooks.
    #[serde(skip_serializing_if = "is_default")]
    pub before_node: NodeHookList,
    /// Called after each node is upgraded. The node's own hooks run first, then the coordinator's
    /// hooks.
    #[serde(skip_serializing_if = "is_default")]
    pub after_node: NodeHookList,
}

/// Hooks that the coordinator calls, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "Vec<HookSpec>", into = "Vec<HookSpec>")]
#[schemars(with = "Vec<HookFields>")]
pub struct HookList(Vec<Hook>);

/// The hooks that run before or after the upgrade of a node. The coordinator's hooks and the node's
/// hooks are kept in separate lists. Both lists keep the order of the document.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "Vec<HookSpec>", into = "Vec<HookSpec>")]
#[schemars(with = "Vec<HookFields>")]
pub struct NodeHookList {
    coordinator: Vec<Hook>,
    node: Vec<NodeHook>,
}

/// A hook that is run either by the coordinator or by the node's agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "HookFields", into = "HookFields")]
pub enum HookSpec {
    /// A hook of the coordinator. The coordinator either runs a named command or calls a URL.
    Coordinator(Hook),
    /// A hook of a node: a named command that the node's agent runs.
    Node(NodeHook),
}

/// A hook with either a `name` or a `url`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct HookFields {
    /// The hook's name, as defined in the coordinator's configuration or in the agent's
    /// configuration. An `UpgradePlan` never contains the hook's command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend(
        "maxLength" = MAX_NAME_LEN, "pattern" = NAME_PATTERN, "examples" = ["announce"],
    ))]
    name: Option<String>,
    /// Who runs the command: the coordinator (default) or the node's agent. Applies only to a hook
    /// that has a `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("enum" = CalledOn::ALL))]
    on: Option<CalledOn>,
    /// The coordinator sends a POST request to this URL. Every 2xx response is a success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend(
        "pattern" = "^https?://[^@]+$", "examples" = ["https://chat.example/upgrades"],
    ))]
    url: Option<String>,
    /// The longest time that the hook may take, in seconds.
    #[serde(default = "timeout")]
    timeout_seconds: Seconds,
}

named! {
    /// The program that calls a hook: the coordinator or the node's agent.
    pub(super) enum CalledOn {
        /// The coordinator runs the hook. The command comes from the coordinator's configuration
        /// file.
        Coordinator = "coordinator",
        /// The node's agent runs the hook, with a command from the agent's own configuration. This
        /// is allowed only for hooks that run before or after the upgrade of a node.
        Node = "node",
    }
}

fn timeout() -> Seconds {
    TIMEOUT_SECONDS.into()
}

impl HooksSpec {
    /// Sets the hooks that run on nodes.
    #[must_use]
    pub fn on_nodes(mut self, NodeHooks { before, after }: NodeHooks) -> Self {
        self.before_node.node = before;
        self.after_node.node = after;
        self
    }

    /// Returns the hooks that run on nodes.
    pub fn of_nodes(&self) -> NodeHooks {
        NodeHooks { before: self.before_node.node.clone(), after: self.after_node.node.clone() }
    }
}

impl TryFrom<Vec<HookSpec>> for HookList {
    type Error = ValueError;

    fn try_from(hooks: Vec<HookSpec>) -> Result<Self, ValueError> {
        let NodeHookList { coordinator, node } = hooks.try_into()?;
        match node.first() {
            None => Ok(Self(coordinator)),
            Some(NodeHook { name, .. }) => Err(ValueError(format!(
                "the hook `{name}` has `on: node`, which is allowed only in the lists `beforeNode` and \
                 `afterNode`. Hint: Move the hook to one of these lists, or use `on: coordinator`"
            ))),
        }
    }
}

impl TryFrom<Vec<HookSpec>> for NodeHookList {
    type Error = ValueError;

    fn try_from(hooks: Vec<HookSpec>) -> Result<Self, ValueError> {
        let mut list = Self::default();
        for hook in hooks {
            let (twice, what) = match hook {
                HookSpec::Coordinator(hook) => {
                    let what = hook.target.to_string();
                    let twice = list.coordinator.iter().any(|other| other.target == hook.target);
                    list.coordinator.push(hook);
                    (twice, what)
                }
                HookSpec::Node(hook) => {
                    let what = hook.name.clone();
                    let twice = list.node.iter().any(|other| other.name == hook.name);
                    list.node.push(hook);
                    (twice, what)
                }
            };
            if twice {
                return Err(ValueError(format!(
                    "the hook \"{what}\" is listed twice. Hint: Remove one of the entries"
                )));
            }
        }
        Ok(list)
    }
}

impl From<HookList> for Vec<HookSpec> {
    fn from(HookList(hooks): HookList) -> Self {
        hooks.into_iter().map(HookSpec::Coordinator).collect()
    }
}

impl From<NodeHookList> for Vec<HookSpec> {
    fn from(NodeHookList { coordinator, node }: NodeHookList) -> Self {
        let coordinator = coordinator.into_iter().map(HookSpec::Coordinator);
        coordinator.chain(node.into_iter().map(HookSpec::Node)).collect()
    }
}

impl TryFrom<HookFields> for HookSpec {
    type Error = ValueError;

    fn try_from(fields: HookFields) -> Result<Self, ValueError> {
        let HookFields { name, on, url, timeout_seconds } = fields;
        let timeout_seconds = timeout_seconds.into();
        let target = match (name, url) {
            (Some(name), None) if on == Some(CalledOn::Node) => {
                return Ok(Self::Node(NodeHook { name: checked_name(name)?, timeout_seconds }));
            }
            (Some(name), None) => Target::Name(checked_name(name)?),
            (None, Some(_)) if on.is_some() => {
                return Err(ValueError(
                    "a hook with a `url` cannot have the field `on`, because URLs are always called by the \
                     coordinator. Hint: Remove `on`"
                        .to_owned(),
                ));
            }
            (None, Some(url)) => Target::Url(checked_url(url)?),
            (Some(_), Some(_)) => {
                return Err(ValueError(
                    "the hook has both `name` and `url`. Hint: Remove one of them".to_owned(),
                ));
            }
            (None, None) => {
                return Err(ValueError(
                    "the hook has neither `name` nor `url`. Hint: Give one of them, such as {name: \
                     announce, on: coordinator}"
                        .to_owned(),
                ));
            }
        };
        Ok(Self::Coordinator(Hook { target, timeout_seconds }))
    }
}

fn checked_name(name: String) -> Result<String, ValueError> {
    match check_name(&name) {
        Ok(()) => Ok(name),
        Err(why) => Err(ValueError(format!(
            "{why}. Note: The name must match a [hooks.NAME] section in coordinator.toml or agent.toml"
        ))),
    }
}

/// Checks a URL. The error does not show the URL, because it may contain a secret.
fn checked_url(url: String) -> Result<String, ValueError> {
    let read = url.parse::<Uri>().ok().filter(|_| !url.contains('@'));
    let scheme = read.as_ref().and_then(Uri::scheme);
    if scheme.is_some_and(|scheme| *scheme == Scheme::HTTPS || *scheme == Scheme::HTTP) {
        return Ok(url);
    }
    Err(ValueError(
        "the hook's URL is invalid. Hint: Use https://HOST/… without a user name (http://HOST/… also works, \
         but is not encrypted)"
            .to_owned(),
    ))
}

impl From<HookSpec> for HookFields {
    fn from(hook: HookSpec) -> Self {
        let (name, on, url, timeout_seconds) = match hook {
            HookSpec::Node(NodeHook { name, timeout_seconds }) => {
                (Some(name), Some(CalledOn::Node), None, timeout_seconds)
            }
            HookSpec::Coordinator(Hook { target: Target::Name(name), timeout_seconds }) => {
                (Some(name), Some(CalledOn::Coordinator), None, timeout_seconds)
            }
            HookSpec::Coordinator(Hook { target: Target::Url(url), timeout_seconds }) => {
                (None, None, Some(url), timeout_seconds)
            }
        };
        Self { name, on, url, timeout_seconds: timeout_seconds.into() }
    }
}

unchecked!(HookList: Vec<Hook>);

impl From<Vec<Hook>> for NodeHookList {
    fn from(coordinator: Vec<Hook>) -> Self {
        Self { coordinator, node: Vec::new() }
    }
}

impl From<NodeHookList> for Vec<Hook> {
    fn from(hooks: NodeHookList) -> Self {
        hooks.coordinator
    }
}

same_fields! {
    HooksSpec = Hooks { before_plan, after_plan, before_pool, after_pool, before_node, after_node }
}
