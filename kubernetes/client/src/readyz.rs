//! Shortens the response from an API server's `/readyz` endpoint.

/// Lists the failed checks of a `/readyz` response in one line. Returns the whole response if it
/// names no failed check.
pub(super) fn summarize_failed_checks(response: &str) -> String {
    let failing: Vec<&str> = response
        .lines()
        .filter_map(|line| line.strip_prefix("[-]"))
        .filter_map(|check| check.split_whitespace().next())
        .collect();
    match failing.as_slice() {
        [] => response.to_owned(),
        [check] => format!("its check `{check}` fails"),
        _ => format!("these checks fail: {}", failing.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer of an API server v1.19.7 to /readyz, a few seconds after its start.
    const STARTING: &str = "[+]ping ok\n[+]etcd ok\n[-]poststarthook/rbac/bootstrap-roles failed: reason withheld\n\
                            [-]poststarthook/scheduling/bootstrap-system-priority-classes failed: reason withheld\n\
                            [+]shutdown ok\nreadyz check failed\n";

    #[test]
    fn readyz_summary_names_only_the_failing_checks() {
        let both = "these checks fail: poststarthook/rbac/bootstrap-roles, \
             poststarthook/scheduling/bootstrap-system-priority-classes";
        assert_eq!(summarize_failed_checks(STARTING), both);
        assert_eq!(
            summarize_failed_checks("[+]ping ok\n[-]etcd failed: reason withheld\n"),
            "its check `etcd` fails"
        );
    }

    #[test]
    fn readyz_answer_is_shown_unchanged_if_it_lists_no_failed_check() {
        assert_eq!(summarize_failed_checks("connection refused"), "connection refused");
    }
}
