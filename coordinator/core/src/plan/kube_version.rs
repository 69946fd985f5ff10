//! The field `kubeVersion` of a Helm chart: a constraint such as `>=1.28.0-0 <1.34.0-0`.

use liftlock_proto::version::KubernetesVersion;

type Numbers = [u64; 3];

const OPERATORS: [&str; 11] = [">=", "=>", "<=", "=<", "!=", "~>", ">", "<", "=", "~", "^"];

/// Whether Helm installs a chart with this constraint on `version`. `None` if the constraint is
/// invalid.
pub fn allows(constraint: &str, version: KubernetesVersion) -> Option<bool> {
    let version = [version.major, version.minor, version.patch].map(u64::from);
    let mut any = false;
    for alternative in constraint.split("||") {
        let mut all = true;
        for (operator, bound) in conditions(alternative)? {
            all &= holds(operator, bound, version)?;
        }
        any |= all;
    }
    Some(any)
}

/// Splits `>= 1.2, <2` into operators and versions. `1.2 - 1.4` means `>=1.2 <=1.4`.
fn conditions(text: &str) -> Option<Vec<(&str, &str)>> {
    let mut words = text.split([' ', '\t', ',']).filter(|word| !word.is_empty()).peekable();
    let mut conditions = Vec::new();
    while let Some(word) = words.next() {
        let operator = OPERATORS.into_iter().find(|operator| word.starts_with(operator)).unwrap_or_default();
        let bound = word.strip_prefix(operator).filter(|bound| !bound.is_empty()).or_else(|| words.next())?;
        if words.next_if_eq(&"-").is_some() {
            conditions.extend([(">=", bound), ("<=", words.next()?)]);
        } else {
            conditions.push((operator, bound));
        }
    }
    Some(conditions).filter(|conditions| !conditions.is_empty())
}

fn holds(operator: &str, bound: &str, version: Numbers) -> Option<bool> {
    let bound = bound.strip_prefix('v').unwrap_or(bound).split('+').next()?;
    let (numbers, is_prerelease) =
        bound.split_once('-').map_or((bound, false), |(numbers, _)| (numbers, true));
    let given = numbers.split('.').take_while(|part| !["x", "X", "*"].contains(part));
    let given: Vec<u64> = given.map(|part| part.parse().ok()).collect::<Option<_>>()?;
    // The releases that `bound` stands for are `lowest..end`. A pre-release stands for none.
    let (lowest, end) = match given[..] {
        [] => ([0; 3], [u64::MAX; 3]),
        [major] => ([major, 0, 0], [major.checked_add(1)?, 0, 0]),
        [major, minor] => ([major, minor, 0], [major, minor.checked_add(1)?, 0]),
        [major, minor, patch] => {
            ([major, minor, patch], [major, minor, patch.checked_add((!is_prerelease).into())?])
        }
        _ => return None,
    };
    let shares =
        |count: usize| version >= lowest && given.iter().zip(version).take(count).all(|(a, b)| *a == b);
    Some(match operator {
        ">=" | "=>" => version >= lowest,
        ">" => version >= end,
        "<=" | "=<" => version < end,
        "<" => version < lowest,
        "!=" => !(lowest..end).contains(&version),
        "~" | "~>" => shares(2),
        "^" => shares(1),
        _ => (lowest..end).contains(&version),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `helm template --kube-version` of Helm 4.2 answered: a result, a version and a constraint.
    const HELM: &str = include_str!("../../../../tests/fixtures/helm/kube-versions.txt");

    #[test]
    fn constraints_mean_what_they_mean_to_helm() {
        for line in HELM.lines() {
            let (result, rest) = line.split_once(' ').unwrap();
            let (version, constraint) = rest.split_once(' ').unwrap();
            assert_eq!(allows(constraint, version.parse().unwrap()) == Some(true), result == "yes", "{line}");
        }
        assert!(HELM.lines().count() > 100);
    }
}
