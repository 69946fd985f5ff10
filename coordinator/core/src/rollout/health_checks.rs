//! The operator's own conditions on objects of the cluster, in CEL. The next node waits until all of
//! them are true.

use liftlock_proto::v1::{FoundObjects, ObjectQuery};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::expression;
use crate::plan::selector::Selector;

/// The most health checks that a rollout may have.
pub const MOST_CHECKS: usize = 32;

/// A condition that some objects must meet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HealthCheck {
    /// The objects' API group and version: `apps/v1`.
    pub api_version: String,
    /// The objects' kind.
    pub kind: String,
    /// The objects' namespace; empty for all namespaces.
    pub namespace: String,
    /// The object's name; empty for all names.
    pub name: String,
    /// The labels that the objects have; may be empty.
    pub label_selector: String,
    /// The condition. It sees the variables `object` and `status`.
    pub expr: String,
}

impl HealthCheck {
    /// The objects that the check needs.
    pub fn query(&self) -> ObjectQuery {
        let Self { api_version, kind, namespace, name, label_selector, expr: _ } = self.clone();
        ObjectQuery { api_version, kind, namespace, name, label_selector }
    }

    /// Describes the objects: `Deployment named cart in shop`.
    pub fn selection(&self) -> String {
        let parts = [
            ("", &self.kind),
            (" named ", &self.name),
            (" in ", &self.namespace),
            (" with the labels ", &self.label_selector),
        ];
        parts
            .into_iter()
            .filter(|(_, text)| !text.is_empty())
            .flat_map(|(words, text)| [words, text.as_str()])
            .collect()
    }

    /// Fails with the reason if the check could never pass, whatever the cluster holds.
    pub fn validate(&self) -> Result<(), String> {
        self.query().validate()?;
        if !self.label_selector.is_empty() {
            self.label_selector.parse::<Selector>().map_err(|error| error.to_string())?;
        }
        expression::with_program(&self.expr, |_| Ok(()))
    }

    /// Fails with the reason unless the condition is true for each object, and there is one.
    fn evaluate(&self, reported: &[FoundObjects]) -> Result<(), String> {
        let (Self { kind, expr, .. }, query) = (self, Some(self.query()));
        let found = reported.iter().find(|found| found.query == query);
        let FoundObjects { unread, objects, .. } =
            found.ok_or("no control plane has reported the objects")?;
        if !unread.is_empty() {
            return Err(unread.clone());
        }
        if objects.is_empty() {
            return Err(format!("there is no {}", self.selection()));
        }
        expression::with_program(expr, |program| {
            objects.iter().try_for_each(|json| {
                let object: Value = serde_json::from_str(json).map_err(|error| error.to_string())?;
                let name = ["/metadata/namespace", "/metadata/name"].map(|at| object.pointer(at)?.as_str());
                let name = name.into_iter().flatten().collect::<Vec<_>>().join("/");
                match expression::evaluate(program, &object) {
                    Ok(cel::Value::Bool(true)) => Ok(()),
                    Ok(cel::Value::Bool(false)) => Err(format!("`{expr}` is false for {kind} {name}")),
                    Ok(_) => Err(format!("`{expr}` is neither true nor false for {kind} {name}")),
                    Err(error) => Err(format!("`{expr}` has no value for {kind} {name}. Cause: {error}")),
                }
            })
        })
    }
}

/// Describes the first of `checks` that could never pass.
pub fn first_invalid(checks: &[HealthCheck]) -> Option<String> {
    let (at, why) = checks.iter().enumerate().find_map(|(at, check)| Some((at, check.validate().err()?)))?;
    Some(format!("`spec.healthChecks[{at}]` is invalid. Cause: {why}"))
}

/// Describes the first check whose objects cannot be read. `causes` has a text for each check, which is
/// empty if they can.
pub fn first_unreadable(causes: &[String]) -> Option<String> {
    let (at, why) = causes.iter().enumerate().find(|(_, why)| !why.is_empty())?;
    Some(format!("`spec.healthChecks[{at}]` cannot read its objects. Cause: {why}"))
}

/// Describes the first of `checks` that fails on the `reported` objects.
pub fn first_failure(checks: &[HealthCheck], reported: &[FoundObjects]) -> Option<String> {
    checks.iter().enumerate().find_map(|(at, check)| {
        let why = check.evaluate(reported).err()?;
        Some(format!(
            "`spec.healthChecks[{at}]` fails. Cause: {why}. Hint: If the check is wrong, change it with \
             `liftlock edit`"
        ))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(expr: &str) -> HealthCheck {
        let (api_version, kind) = ("a.dev/v1".to_owned(), "Queue".to_owned());
        HealthCheck { api_version, kind, expr: expr.to_owned(), ..HealthCheck::default() }
    }

    fn on_queues(expr: &str, ready: &[u32]) -> Result<(), String> {
        let queue = |ready| {
            let status = json!({"ready": ready, "conditions": [{"type": "Ready", "status": "True"}]});
            json!({"metadata": {"name": format!("q{ready}")}, "spec": {"size": 3}, "status": status})
                .to_string()
        };
        let (query, objects) = (Some(check(expr).query()), ready.iter().map(queue).collect());
        check(expr).evaluate(&[FoundObjects { query, objects, unread: String::new() }])
    }

    // Invariant: HOLD-10
    #[test]
    fn check_passes_only_if_it_is_true_for_each_of_some_objects() {
        let nearly_all = "status.ready >= object.spec.size - 1";
        assert_eq!(on_queues(nearly_all, &[3, 2]), Ok(()));
        assert_eq!(
            on_queues("status.conditions.exists(c, c.type.matches('^Re') && c.status == 'True')", &[3]),
            Ok(())
        );
        for (expr, ready, why) in [
            (nearly_all, &[3, 1][..], "is false for Queue q1"),
            (nearly_all, &[], "there is no Queue"),
            ("status.redy == 3", &[3], "has no value"),
            ("status.ready", &[3], "neither true nor false"),
        ] {
            let error = on_queues(expr, ready).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        check(nearly_all).evaluate(&[]).unwrap_err();
    }

    // Invariant: PLAN-8
    #[test]
    fn expression_that_is_deep_or_endless_only_fails() {
        let nested = |open: &str, close: &str, depth| {
            format!("{}status.ready > 0{}", open.repeat(depth), close.repeat(depth))
        };
        for expr in [
            nested("[", "]", 490),
            nested("", "+1", 490),
            nested("[1,2,3,4].all(x,", ")", 50),
            format!("['a']{} == status", ".map(x,x+x)".repeat(80)),
        ] {
            on_queues(&expr, &[3]).unwrap_err();
        }
    }

    #[test]
    fn check_that_could_never_pass_is_invalid() {
        let valid = || {
            check("type(status.a) == int && size(object.metadata.labels.filter(x, x.startsWith('a'))) > 0")
        };
        assert_eq!(valid().validate(), Ok(()));
        for invalid in [
            check(""),
            check("status.a ="),
            check("self.ok"),
            check("status.ok && spec.size == 1"),
            check("status.list.exist(x, x)"),
            check("unknown(status)"),
            check("object.data.a == 1"),
            check("has(object.metadata.annotations.a)"),
            check("status.list.all(x, [x + x].all(x, x != x))"),
            HealthCheck { api_version: "v1/namespaces/a/secrets".to_owned(), ..valid() },
            HealthCheck { namespace: "..".to_owned(), ..valid() },
            HealthCheck { label_selector: "a=b&watch=1".to_owned(), ..valid() },
        ] {
            assert!(invalid.validate().is_err(), "{invalid:?}");
        }
    }
}
