//! Interprets an API server's refusal to evict a pod. A refusal can mean that the pod no longer
//! exists, that the eviction is blocked for now, or that the request must be repeated.

use kube::core::Status;
use liftlock_agent_host::{Eviction, PodState};

use super::access::error_text;

/// Interprets the API server's refusal to evict `pod`. Returns `None` if the refusal has nothing to
/// do with the pod, for example if the API server is overloaded or cannot reach etcd.
pub(super) fn refused(status: &Status, pod: &PodState) -> Option<Eviction> {
    let blocked = |message| Some(Eviction::Blocked { message });
    if has_two_budgets(status) {
        return blocked(format!(
            "more than one PodDisruptionBudget selects the pod, and the API server never evicts such a pod. \
             Hint: Keep only one of these budgets. `kubectl -n {} describe pdb` shows which pods each \
             budget selects",
            pod.namespace
        ));
    }
    if is_refused_by_budget(status) || is_namespace_terminating(status) || is_denied(status) {
        return blocked(error_text(status));
    }
    match status.code {
        404 => Some(Eviction::Accepted),
        // The pod is already gone. Its name now belongs to another pod, with a different uid.
        409 if status.message.contains("UID") => Some(Eviction::Accepted),
        // Another client changed the pod at the same time.
        409 => blocked(error_text(status)),
        _ => None,
    }
}

/// Whether the error means that the API server does not support the policy/v1 `Eviction`. API
/// servers before 1.22 report this with the code 400 instead of 404.
pub(super) fn is_v1_eviction_unsupported(status: &Status) -> bool {
    status.code == 400 && status.message.contains("no kind \"Eviction\" is registered")
}

/// Whether the eviction was refused because the pod matches several disruption budgets. This is the
/// only permanent refusal with the status code 500. The API server sets neither `reason` nor
/// `causes` for it, so this function checks the message.
fn has_two_budgets(status: &Status) -> bool {
    status.code == 500 && status.message.contains("more than one PodDisruptionBudget")
}

/// Whether a disruption budget refused the eviction. The code 429 means that the budget allows no
/// disruption now. The code 403 means that the budget's status is invalid, or that too many
/// evictions are not confirmed yet. If a 429 response does not mention a budget, the API server is
/// overloaded, and this function returns false.
fn is_refused_by_budget(status: &Status) -> bool {
    let of_a_budget = |kind: &str| kind.starts_with("poddisruptionbudget");
    has_cause(status, "DisruptionBudget")
        || (status.code == 403 && status.details.as_ref().is_some_and(|details| of_a_budget(&details.kind)))
}

/// Whether the pod's namespace is being deleted. Such a namespace accepts no evictions, but its
/// pods are deleted anyway.
fn is_namespace_terminating(status: &Status) -> bool {
    status.code == 403 && has_cause(status, "NamespaceTerminating")
}

/// Whether an admission webhook or an admission policy refused the eviction. Such a refusal may
/// have any HTTP status code. Some webhooks move the pod themselves, and allow the eviction
/// afterwards.
fn is_denied(status: &Status) -> bool {
    let mentions = |text| status.message.contains(text);
    (mentions("admission webhook") && mentions("denied the request"))
        || (mentions("ValidatingAdmissionPolicy") && mentions("denied request"))
}

fn has_cause(status: &Status, reason: &str) -> bool {
    status.details.iter().flat_map(|details| &details.causes).any(|cause| cause.reason == reason)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds an API server's refusal to evict a pod in the namespace `shop`. Returns how `refused`
    /// interprets this response.
    fn interpret_refusal(code: u16, message: &str, details: &serde_json::Value) -> Option<Eviction> {
        let status = json!({"status": "Failure", "message": message, "code": code, "details": details});
        let pod = PodState { namespace: "shop".to_owned(), ..PodState::default() };
        refused(&serde_json::from_value(status).unwrap(), &pod)
    }

    /// An eviction is blocked if a disruption budget, an admission webhook or an admission policy
    /// refuses it.
    #[test]
    fn eviction_refused_by_a_disruption_budget_counts_as_blocked() {
        let two = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        let invalid = "poddisruptionbudget.policy \"web\" is forbidden: pdb disruptions allowed is negative";
        let budget = json!({"name": "web", "group": "policy", "kind": "poddisruptionbudget"});
        let webhook =
            "admission webhook \"drain.example\" denied the request: the pod is moved by its operator";
        let policy = "pods \"web-0\" is forbidden: ValidatingAdmissionPolicy 'keep' with binding 'all' denied request: no";
        let conflict = "Operation cannot be fulfilled on pods \"web\": the object has been modified";
        let ends = json!({"causes": [{"reason": "NamespaceTerminating", "message": "namespace x is being terminated"}]});
        for (code, message, details, expected) in [
            (500, two, json!(null), "`kubectl -n shop describe pdb`"),
            (403, invalid, budget, "\"web\""),
            (400, webhook, json!(null), "moved by its operator"),
            (403, webhook, json!(null), "webhook \"drain.example\""),
            (429, webhook, json!(null), "moved by its operator"),
            (500, webhook, json!(null), "moved by its operator"),
            (422, policy, json!(null), "'keep'"),
            (409, conflict, json!(null), "has been modified"),
            (403, "it is being terminated", ends, "namespace x is being terminated"),
        ] {
            match interpret_refusal(code, message, &details) {
                Some(Eviction::Blocked { message }) => assert!(message.contains(expected), "{message}"),
                other => panic!("{message}: {other:?}"),
            }
        }
    }

    #[test]
    fn api_server_failure_does_not_count_as_a_blocked_eviction() {
        for (code, message) in [
            (429, "Too many requests, please try again later."),
            (500, "Internal error occurred: failed calling webhook \"x\": connection refused"),
            (503, "etcdserver: request timed out"),
            (504, "Timeout: couldn't update PodDisruptionBudget \"web\" due to conflicts"),
        ] {
            assert_eq!(interpret_refusal(code, message, &json!(null)), None, "{message}");
        }
    }
}
