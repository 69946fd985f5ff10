//! Shortens lists of findings, so that each problem and each piece of advice appears once.

use std::collections::BTreeSet;

use liftlock_core::lists::listed_if_any;
use liftlock_proto::message::{parts, split_summary, with_note};

use crate::forecast::FindingView;
use crate::paint::{Paint, Tone};

/// A heading with its indented lines; empty if there are no lines.
pub(super) fn section(tone: Tone, heading: &str, lines: &[String], paint: Paint) -> String {
    if lines.is_empty() {
        return String::new();
    }
    format!("{}\n  {}\n", paint.paint(tone, &format!("{heading}:")), lines.join("\n  "))
}

fn is_advice(part: &str) -> bool {
    part.starts_with("Hint: ") || part.starts_with("Note: ")
}

/// The messages, each without the notes and hints that a later one repeats.
pub(super) fn advised_once(messages: &[String]) -> Vec<String> {
    let mut later = BTreeSet::new();
    let mut all = Vec::new();
    for message in messages.iter().rev() {
        let mut kept = parts(message);
        kept.retain(|part| !is_advice(part) || later.insert(*part));
        all.push(kept.join(". "));
    }
    all.reverse();
    all
}

/// Groups the findings that have the same kind and the same advice. Returns the first finding of
/// each group, with the group's other workloads.
fn groups<'a>(findings: impl Iterator<Item = &'a FindingView>) -> Vec<(&'a FindingView, Vec<&'a str>)> {
    let mut groups: Vec<(_, &FindingView, Vec<&str>)> = Vec::new();
    for finding in findings {
        let advice = parts(&finding.message).into_iter().filter(|part| is_advice(part));
        // A pod without a controller does not come back.
        let key = (
            &finding.kind,
            finding.workload.starts_with("Pod "),
            advice.map(|part| part.replace(&finding.node, "")).collect::<Vec<_>>(),
        );
        match groups.iter_mut().find(|(known, ..)| *known == key) {
            Some((_, first, others))
                if first.workload == finding.workload || others.contains(&&*finding.workload) => {}
            Some((.., others)) => others.push(&finding.workload),
            None => groups.push((key, finding, Vec::new())),
        }
    }
    groups.into_iter().map(|(_, first, others)| (first, others)).collect()
}

/// One message for each group of findings that need the same remedy.
pub(super) fn merged<'a>(findings: impl Iterator<Item = &'a FindingView>) -> Vec<String> {
    let message = |(first, others): (&FindingView, Vec<&str>)| match listed_if_any(by_kind(&others)) {
        Some(others) => with_note(&shortened(&first.message), &format!("The same applies to {others}")),
        None => shortened(&first.message),
    };
    groups(findings).into_iter().map(message).collect()
}

/// The message without the further sentences of its summary, which say when the problem first occurs.
fn shortened(message: &str) -> String {
    let (summary, advice) = split_summary(message);
    format!("{}{advice}", summary.split(". ").next().unwrap_or(summary))
}

/// Sorts workloads, and names each kind only once: `Deployment a/b`, `a/c`, `StatefulSet a/d`.
fn by_kind<'a>(workloads: &[&'a str]) -> Vec<&'a str> {
    let mut kinds = BTreeSet::new();
    let short = |workload: &'a str| match workload.split_once(' ') {
        Some((kind, name)) if !kinds.insert(kind) => name,
        _ => workload,
    };
    workloads.iter().copied().collect::<BTreeSet<_>>().into_iter().map(short).collect()
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1;

    use super::*;

    #[test]
    fn advice_stands_after_the_last_finding_that_it_concerns() {
        let messages = ["a. Cause: x. Hint: H", "b. Note: N", "c. Cause: x. Hint: H"].map(String::from);
        assert_eq!(advised_once(&messages), ["a. Cause: x", "b. Note: N", "c. Cause: x. Hint: H"]);
    }

    #[test]
    fn findings_with_the_same_remedy_are_one_message_that_names_every_workload() {
        let finding = |(workload, node, hint): (&str, &str, &str)| {
            let message = format!("{workload} blocks {node}. Hint: Before {node}, {hint}");
            let (workload, node) = (workload.to_owned(), node.to_owned());
            FindingView::from(v1::ForecastFinding { workload, node, message, ..Default::default() })
        };
        let findings = [
            ("Job a", "w1", "wait"),
            ("Job c", "w2", "wait"),
            ("Job a", "w2", "wait"),
            ("Job d", "w1", "go"),
            ("Job b", "w3", "wait"),
        ];
        assert_eq!(
            merged(findings.map(finding).iter()),
            [
                "Job a blocks w1. Note: The same applies to Job b, c. Hint: Before w1, wait",
                "Job d blocks w1. Hint: Before w1, go"
            ]
        );
    }
}
