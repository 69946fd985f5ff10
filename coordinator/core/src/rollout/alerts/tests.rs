use super::*;

fn alert(labels: &[(&str, &str)]) -> Alert {
    let label = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    Alert { labels: labels.iter().map(label).collect() }
}

fn filter(ignore: &[&str], only_matching: &[(&str, &[&str])]) -> AlertFilter {
    let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    let matching = only_matching.iter().map(|(name, values)| ((*name).to_owned(), owned(values)));
    AlertFilter { ignore: owned(ignore), only_matching: matching.collect() }
}

/// An answer in the format of a real Prometheus (see the page linked at `Answer`).
const ANSWER: &str = r#"{"status":"success","data":{"alerts":[
  {"activeAt":"2026-11-28T10:00:00.1Z","annotations":{"summary":"x"},"labels":{"alertname":"Watchdog","severity":"none"},
   "state":"firing","value":"1e+00"},
  {"activeAt":"2026-11-28T10:00:00.1Z","annotations":{},"labels":{"alertname":"KubeNodeNotReady","node":"w1","severity":"warning"},
   "state":"firing","value":"1e+00"},
  {"activeAt":"2026-11-28T10:00:00.1Z","annotations":{},"labels":{"alertname":"Later","severity":"critical"},"state":"pending",
   "value":"1e+00"}]}}"#;

#[test]
fn alerts_from_prometheus_are_ignored_unless_they_are_firing() {
    let found = firing(ANSWER.as_bytes()).unwrap();
    let names: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert_eq!(names, ["Watchdog (severity none)", "KubeNodeNotReady (severity warning, node w1)"]);
    assert_eq!(firing(br#"{"status":"success","data":{"alerts":[]}}"#).unwrap(), []);
    for (text, why) in [
        (r#"{"status":"error","errorType":"x","error":"y"}"#, "the status \"error\""),
        ("<html>", "not a list of Prometheus alerts"),
        (r#"{"status":"success"}"#, "contains no data"),
        (r#"{"data":{"alerts":[]}}"#, "missing field `status`"),
        (r#"{"status":"success","data":{}}"#, "missing field `alerts`"),
        (r#"{"status":"success","data":{"alerts":[{"labels":{}}]}}"#, "missing field `state`"),
        ("", "not a list of Prometheus alerts"),
    ] {
        let error = firing(text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(why), "{text}: {error}");
    }
}

#[test]
fn alert_about_liftlock_itself_never_delays_the_rollout() {
    let own = alert(&[("alertname", "LiftlockWaiting"), ("severity", "warning"), ("component", "liftlock")]);
    assert_eq!(AlertFilter::default().alarm(&Ok(vec![own])), None);
}

/// An alert with the severity `none` is always filtered out.
#[test]
fn alert_delays_the_rollout_unless_it_is_filtered_out() {
    let watchdog = alert(&[("alertname", "Watchdog"), ("severity", "none")]);
    let warning = alert(&[("alertname", "NodeNotReady"), ("severity", "warning"), ("team", "infra")]);
    let all = Ok(vec![watchdog, warning.clone()]);
    let holds = |filter: AlertFilter| filter.alarm(&all);
    let fires = Some(Alarm::Firing { named: vec![warning], more: 0 });
    assert_eq!(holds(AlertFilter::default()), fires);
    assert_eq!(holds(filter(&["Other"], &[])), fires);
    assert_eq!(holds(filter(&["NodeNotReady"], &[])), None);
    assert_eq!(holds(filter(&[], &[("severity", &["critical", "warning"])])), fires);
    assert_eq!(holds(filter(&[], &[("severity", &["critical", "warning"]), ("team", &["infra"])])), fires);
    assert_eq!(holds(filter(&[], &[("severity", &["critical"])])), None);
    assert_eq!(holds(filter(&[], &[("severity", &["warning"]), ("team", &["shop"])])), None);
    assert_eq!(AlertFilter::default().alarm(&Ok(Vec::new())), None);
}

/// The rollout waits if Prometheus cannot be queried. The test also checks that long alert names
/// and long lists of alerts are shortened in messages.
#[test]
fn rollout_waits_if_alerts_cannot_be_queried() {
    let unknown = AlertFilter::default().alarm(&Err("it does not answer".to_owned())).unwrap().to_string();
    assert!(
        unknown.contains("until the coordinator can check for alerts. Cause: it does not answer"),
        "{unknown}"
    );
    let all_of = |alerts: Vec<Alert>| AlertFilter::default().alarm(&Ok(alerts)).unwrap().to_string();
    let many = (0..5).map(|number| alert(&[("alertname", &format!("A{number}\n\u{1b}[31m"))])).collect();
    let message = all_of(many);
    assert!(message.contains("A0  [31m, A1  [31m, A2  [31m and 2 more"), "{message}");
    let long = all_of(vec![alert(&[("alertname", &"x".repeat(5000))])]);
    assert!(long.len() < 300, "{long}");
    assert!(all_of(vec![alert(&[])]).contains("unnamed alert"));
}
