//! How workers are upgraded: pools, their order, canaries, and how many workers may be unavailable
//! at once.

use std::fmt;
use std::str::FromStr;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::blocked::{NodePolicy, OnBlocked};
use crate::convert::is_default;
use crate::strategy::Strategy;
use crate::{same_fields, v1};

/// The default soak time in seconds. After the canaries are upgraded, the rollout waits this long
/// before it upgrades the other workers. In a blue-green replacement, it waits this long before the
/// old nodes leave.
pub const SOAK_SECONDS: u32 = 600;

/// How workers are upgraded. By default they are upgraded one at a time, in the order of their
/// names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Workers {
    /// How many workers of a pool may be unavailable at once. A worker also counts as unavailable
    /// if it has failed, is not Ready or is cordoned. If this field is `None`, workers are upgraded
    /// one at a time, no matter how many other workers are unavailable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_unavailable: Option<Share>,
    /// How many workers may fail without stopping the rollout. If more workers fail, no further
    /// node is upgraded.
    pub failure_budget: u32,
    /// The default canary settings. They apply to every pool that does not set [`Pool::canary`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// The pools in the order of their upgrade. Workers that no pool selects come last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<Pool>,
    /// Settings for individual workers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodePolicy>,
    /// Whether workers are upgraded in place or replaced with other machines.
    #[serde(skip_serializing_if = "is_default")]
    pub strategy: Strategy,
    /// For [`Strategy::Surge`]: the number of machines that join the cluster at once. The same
    /// number of old workers then leave. `None` means one machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_surge: Option<Share>,
    /// The names of the new machines, as the operator wrote them. Used only if the strategy
    /// replaces workers. The machines join the cluster in the order of this list. If the list is
    /// empty, Liftlock chooses machines that are not in the cluster yet, in the order of their
    /// names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<String>,
    /// How many seconds the new nodes must run before the old nodes leave the cluster. Applies only
    /// to [`Strategy::BlueGreen`]. `None` means [`SOAK_SECONDS`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub soak_seconds: Option<u32>,
}

/// A number of workers, given either as an absolute count or as a percentage of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    /// A number of workers.
    Nodes(u32),
    /// A percentage of the workers.
    Percent(u32),
}

/// The settings for canaries. Canaries are the workers that are upgraded first, one at a time. The
/// other workers follow after a waiting period, which is called the soak time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Canary {
    /// How many workers of the pool are upgraded first, as canaries. 0 disables canaries.
    pub nodes: u32,
    /// The soak time, in seconds: after the last canary is upgraded, the other workers of the pool
    /// wait this long.
    pub soak_seconds: u32,
}

/// A group of workers, chosen by a label selector. Pools are upgraded one after another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Pool {
    /// The pool's name, which the operator chose.
    pub name: String,
    /// A label selector in kubectl's syntax: `pool=gpu,tier in (a,b),!legacy`.
    pub selector: String,
    /// How many workers of this pool may be unavailable at once. Overrides
    /// [`Workers::max_unavailable`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_unavailable: Option<Share>,
    /// The canaries of this pool. Overrides [`Workers::canary`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// Pause the rollout after this pool, until an operator resumes it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pause_after: bool,
    /// The action to take if a worker of this pool cannot be drained. Overrides the plan's setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_blocked: Option<OnBlocked>,
}

/// A pool in a plan. Its limits are numbers of workers, not percentages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PlannedPool {
    /// The pool's name. The pool `others` contains the workers that no other pool selects.
    pub name: String,
    /// How many workers of the pool may be unavailable at once. If this is `None`, workers are
    /// upgraded one at a time, no matter how many other workers are unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_unavailable: Option<u32>,
    /// The canaries of the pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// Pause the rollout after this pool, until an operator resumes it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pause_after: bool,
    /// The action to take if a worker of the pool cannot be drained. If `None`, the setting for all
    /// workers applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_blocked: Option<OnBlocked>,
}

/// The pool and zone of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Place {
    /// The name of the worker's pool.
    pub pool: String,
    /// The name of the zone. `None` if the Node has no zone label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// The value is not a valid number or percentage of workers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{given} is not a valid number of workers. Hint: Write a whole number of at least 1, such as 2, or a \
     percentage from \"1%\" to \"100%\""
)]
pub struct ShareError {
    /// The text that is not a valid number or percentage of workers.
    given: String,
}

impl Workers {
    /// Returns whether these settings affect the order of the workers or the number of workers that
    /// are upgraded at once. The field `nodes` is ignored, because it affects neither.
    pub fn affects_order_or_concurrency(&self) -> bool {
        *self != Self { nodes: self.nodes.clone(), ..Self::default() }
    }
}

impl Share {
    /// Converts the number or percentage to a number of workers, for a pool of `workers` workers. A
    /// percentage is rounded down. The result is at least one.
    pub fn of(self, workers: usize) -> u32 {
        match self {
            Self::Nodes(nodes) => nodes.max(1),
            Self::Percent(percent) => {
                let workers = u64::try_from(workers).unwrap_or(u64::MAX);
                let share = workers.saturating_mul(percent.into()) / 100;
                u32::try_from(share).unwrap_or(u32::MAX).max(1)
            }
        }
    }

    /// Whether the value is valid: a number of workers must be at least 1, and a percentage must be
    /// from 1 to 100.
    pub fn is_valid(self) -> bool {
        match self {
            Self::Nodes(nodes) => nodes > 0,
            Self::Percent(percent) => (1..=100).contains(&percent),
        }
    }

    fn checked(self, given: impl fmt::Display) -> Result<Self, ShareError> {
        if self.is_valid() { Ok(self) } else { Err(ShareError { given: given.to_string() }) }
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes(nodes) => nodes.fmt(f),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl FromStr for Share {
    type Err = ShareError;

    fn from_str(text: &str) -> Result<Self, ShareError> {
        let digits = |text: &str| {
            let all = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            all.then(|| text.parse::<u32>().ok()).flatten()
        };
        let share = match text.strip_suffix('%') {
            Some(percent) => digits(percent).map(Self::Percent),
            None => digits(text).map(Self::Nodes),
        };
        let given = format!("{text:?}");
        share.ok_or_else(|| ShareError { given: given.clone() })?.checked(given)
    }
}

impl Serialize for Share {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Nodes(nodes) => serializer.serialize_u32(*nodes),
            Self::Percent(_) => serializer.collect_str(self),
        }
    }
}

impl<'de> Deserialize<'de> for Share {
    /// Accepts a number of workers as an integer, or a percentage as a string. Refuses a string
    /// without a percent sign, such as `"2"`.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NumberOrPercentage;

        impl Visitor<'_> for NumberOrPercentage {
            type Value = Share;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a whole number of at least 1, or a percentage from \"1%\" to \"100%\"")
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<Share, E> {
                let nodes = u32::try_from(number).unwrap_or_default();
                Share::Nodes(nodes).checked(number).map_err(E::custom)
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Share, E> {
                let nodes = u32::try_from(number).unwrap_or_default();
                Share::Nodes(nodes).checked(number).map_err(E::custom)
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Share, E> {
                match text.parse() {
                    Ok(share @ Share::Percent(_)) => Ok(share),
                    Ok(Share::Nodes(_)) => Err(E::custom(ShareError { given: format!("{text:?}") })),
                    Err(error) => Err(E::custom(error)),
                }
            }
        }

        deserializer.deserialize_any(NumberOrPercentage)
    }
}

same_fields! {
    Workers {
        max_unavailable: oneof, failure_budget, canary: option, pools: list, nodes: list, strategy,
        max_surge: oneof, with, soak_seconds
    }
    Canary { nodes, soak_seconds }
    Pool { name, selector, max_unavailable: oneof, canary: option, pause_after, on_blocked: option }
    PlannedPool { name, max_unavailable, canary: option, pause_after, on_blocked: option }
    Place { pool, zone }
}

impl From<Share> for v1::Share {
    fn from(share: Share) -> Self {
        let amount = match share {
            Share::Nodes(nodes) => v1::share::Amount::Nodes(nodes),
            Share::Percent(percent) => v1::share::Amount::Percent(percent),
        };
        Self { amount: Some(amount) }
    }
}

impl From<v1::Share> for Option<Share> {
    fn from(message: v1::Share) -> Self {
        Some(match message.amount? {
            v1::share::Amount::Nodes(nodes) => Share::Nodes(nodes),
            v1::share::Amount::Percent(percent) => Share::Percent(percent),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn worker_count_can_be_given_as_a_number_or_a_percentage() {
        assert_eq!("2".parse(), Ok(Share::Nodes(2)));
        assert_eq!("20%".parse(), Ok(Share::Percent(20)));
        for refused in ["", "0", "0%", "101%", "-1", "+1", "1.5", "20 %", "%", "two", "99999999999"] {
            let error = refused.parse::<Share>().unwrap_err().to_string();
            assert!(error.contains(refused) && error.contains("\"1%\" to \"100%\""), "{error}");
        }
    }

    #[test]
    fn percentage_of_workers_is_converted_to_a_count_of_at_least_one() {
        let of = |percent, workers| Share::Percent(percent).of(workers);
        assert_eq!((of(20, 14), of(20, 15), of(20, 4), of(100, 7), of(50, 0)), (2, 3, 1, 7, 1));
        assert_eq!(Share::Nodes(3).of(2), 3);
    }

    proptest! {
        #[test]
        fn percentage_of_workers_is_rounded_down_but_never_to_zero(
            percent in 1u32..=100, workers in 0usize..10_000,
        ) {
            let share = Share::Percent(percent).of(workers);
            let exact = f64::from(percent) * f64::from(u32::try_from(workers).unwrap()) / 100.0;
            prop_assert!(share == 1 || f64::from(share) <= exact);
            prop_assert!(f64::from(share) > exact - 1.0);
        }
    }
}
