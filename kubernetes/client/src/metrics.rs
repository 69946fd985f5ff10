//! Reads an API server's metrics to find out which deprecated API versions clients have requested.

/// The line prefix of the API server's metric for deprecated API versions. The metric's value is 1
/// if a client has requested the deprecated version since the API server started. Kubernetes added
/// the metric in 1.19 (<https://kubernetes.io/blog/2020/09/03/warnings/>).
const REQUESTED: &str = "apiserver_requested_deprecated_apis{";

/// Parses one line of the API server's metrics. If the line names a deprecated API, such as
/// `policy/v1beta1/podsecuritypolicies`, returns that API and the Kubernetes minor version that
/// removes it. The version is 0 if no removal is announced yet. Returns `None` for any other line.
pub(super) fn deprecated_api(line: &str) -> Option<(String, u16)> {
    let labels = line.strip_prefix(REQUESTED)?.split_once('}')?.0;
    // Splitting at commas is safe, because the values of this metric's labels never contain a comma
    // or a quote.
    let label = |name: &str| {
        let mut pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"'))
    };
    let (version, resource) = (label("version")?, label("resource")?);
    let group = label("group").filter(|group| !group.is_empty()).map(|group| format!("{group}/"));
    let removed_in = label("removed_release").and_then(|release| release.strip_prefix("1.")?.parse().ok());
    Some((format!("{}{version}/{resource}", group.unwrap_or_default()), removed_in.unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn deprecated_api_and_its_removal_version_are_read_from_the_metrics() {
        let line = "apiserver_requested_deprecated_apis{group=\"policy\",removed_release=\"1.25\",\
                    resource=\"podsecuritypolicies\",subresource=\"\",version=\"v1beta1\"} 1";
        assert_eq!(deprecated_api(line), Some(("policy/v1beta1/podsecuritypolicies".to_owned(), 25)));
        let of_the_core = "apiserver_requested_deprecated_apis{group=\"\",removed_release=\"\",\
                           resource=\"componentstatuses\",subresource=\"\",version=\"v1\"} 1";
        assert_eq!(deprecated_api(of_the_core), Some(("v1/componentstatuses".to_owned(), 0)));
    }

    #[test]
    fn metrics_parser_ignores_unrelated_and_incomplete_lines() {
        for line in [
            "# HELP apiserver_requested_deprecated_apis [STABLE] Gauge of deprecated APIs",
            "apiserver_request_total{code=\"200\",resource=\"pods\",version=\"v1\"} 7",
            "apiserver_requested_deprecated_apis{group=\"policy\"",
            "",
        ] {
            assert_eq!(deprecated_api(line), None, "{line}");
        }
    }

    proptest! {
        #[test]
        fn deprecated_api_metric_is_parsed_with_its_labels_in_any_order(
            (group, resource, minor) in ("[a-z][a-z.]{0,9}", "[a-z]{1,9}", 1..99_u16),
            order in Just([0, 1, 2, 3, 4]).prop_shuffle(),
        ) {
            let labels = [
                format!("group={group:?}"),
                format!("removed_release=\"1.{minor}\""),
                format!("resource={resource:?}"),
                "subresource=\"status\"".to_owned(),
                "version=\"v2\"".to_owned(),
            ];
            let line = format!("{REQUESTED}{}}} 1", order.map(|index| labels[index].as_str()).join(","));
            prop_assert_eq!(deprecated_api(&line), Some((format!("{group}/v2/{resource}"), minor)));
        }

        #[test]
        fn metric_line_without_an_api_version_is_ignored(rest in "(resource=|[\"{},=a-u]|\\PC){0,30}") {
            prop_assert_eq!(deprecated_api(&[REQUESTED, &rest].concat()), None);
        }
    }
}
