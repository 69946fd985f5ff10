//! Converts a rollout's maintenance windows, alert filter and hooks to and from gRPC messages.

use liftlock_proto::convert::MessageError;
use liftlock_proto::{same_fields, v1};

use crate::rollout::alerts::AlertFilter;
use crate::rollout::conduct::Conduct;
use crate::rollout::health_checks::HealthCheck;
use crate::rollout::hooks::{Hook, Hooks, Target};
use crate::rollout::window::{Day, Window, WindowError};

same_fields! {
    Conduct { windows: list, alerts: nested, hooks: nested, health_checks: list }
    HealthCheck { api_version, kind, namespace, name, label_selector, expr }
    Hooks {
        before_plan: list, after_plan: list, before_pool: list, after_pool: list, before_node: list, after_node: list
    }
}

impl From<Hook> for v1::Hook {
    fn from(Hook { target, timeout_seconds }: Hook) -> Self {
        let target = match target {
            Target::Name(name) => v1::hook::Target::Name(name),
            Target::Url(url) => v1::hook::Target::Url(url),
        };
        Self { target: Some(target), timeout_seconds }
    }
}

impl TryFrom<v1::Hook> for Hook {
    type Error = MessageError;

    fn try_from(v1::Hook { target, timeout_seconds }: v1::Hook) -> Result<Self, MessageError> {
        let target = match target {
            Some(v1::hook::Target::Name(name)) => Target::Name(name),
            Some(v1::hook::Target::Url(url)) => Target::Url(url),
            None => {
                return Err(MessageError::of(
                    "the message contains a kind of hook that this version of \
                 Liftlock does not know",
                ));
            }
        };
        Ok(Self { target, timeout_seconds })
    }
}

impl From<AlertFilter> for v1::AlertFilter {
    fn from(AlertFilter { ignore, only_matching }: AlertFilter) -> Self {
        let only_matching = only_matching.into_iter().map(|(label, values)| v1::LabelMatch { label, values });
        Self { ignore, only_matching: only_matching.collect() }
    }
}

impl From<v1::AlertFilter> for AlertFilter {
    fn from(v1::AlertFilter { ignore, only_matching }: v1::AlertFilter) -> Self {
        let only_matching = only_matching.into_iter().map(|v1::LabelMatch { label, values }| (label, values));
        Self { ignore, only_matching: only_matching.collect() }
    }
}

impl From<Window> for v1::Window {
    fn from(Window { days, from, to, time_zone }: Window) -> Self {
        let days = days.into_iter().map(|day| day.name().to_owned()).collect();
        Self { days, from: from.into(), to: to.into(), time_zone: time_zone.into() }
    }
}

impl TryFrom<v1::Window> for Window {
    type Error = MessageError;

    fn try_from(v1::Window { days, from, to, time_zone }: v1::Window) -> Result<Self, MessageError> {
        if days.is_empty() {
            return Err(MessageError::of(
                "the maintenance window has no days, so it would never open. Hint: Use at least one of mon, \
                 tue, wed, thu, fri, sat, sun",
            ));
        }
        Ok(Self {
            days: days.iter().map(|day| day.parse::<Day>()).collect::<Result<_, WindowError>>()?,
            from: from.try_into()?,
            to: to.try_into()?,
            time_zone: time_zone.try_into()?,
        })
    }
}

impl From<WindowError> for MessageError {
    fn from(why: WindowError) -> Self {
        Self::of(format!("invalid window. Cause: {why}"))
    }
}
