//! The end of a run's output.

use super::plan::Case;

/// Returns the counts of each suite, the tests that could not run or have failed, and `N passed, N failed, N skipped`.
pub fn summary(cases: &[Case], has_passed: &impl Fn(&str) -> bool) -> Vec<String> {
    let has_failed = |case: &&Case| !case.is_skipped() && !has_passed(&case.id());
    let counts = |cases: &[Case]| {
        let skipped = cases.iter().filter(|case| case.is_skipped()).count();
        let failed = cases.iter().filter(has_failed).count();
        format!(
            "{} passed, {failed} failed, {skipped} skipped",
            cases.len() - skipped - failed
        )
    };
    let suites = cases.chunk_by(|one, other| label(one) == label(other));
    let mut lines =
        Vec::from_iter(suites.map(|suite| format!("suite {:24} {}", label(&suite[0]), counts(suite))));
    lines.extend(
        cases
            .iter()
            .filter_map(|case| Some(format!("skipped: {} needs {}", case.id(), case.missing?))),
    );
    lines.extend(
        cases
            .iter()
            .filter(has_failed)
            .map(|case| format!("failed: {}", case.id())),
    );
    lines.push(counts(cases));
    lines
}

fn label(case: &Case) -> String {
    match case.batch.major() {
        Some(major) => format!("{} on {major}", case.suite.name),
        None => case.suite.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::nextest::Test;
    use crate::verify::plan::Batch;
    use crate::verify::suites::{Kind, Suite};

    #[test]
    fn a_test_that_cannot_run_is_skipped_and_one_without_a_result_has_failed() {
        let cases = [
            ("good", true, None),
            ("hung", true, None),
            ("long", false, None),
            ("ring", true, Some("io_uring")),
        ];
        let cases = cases.map(|(name, is_selected, missing)| Case {
            suite: Suite {
                name: "unit".to_owned(),
                kind: Kind::Unit(None),
            },
            batch: Batch::Unit,
            test: Test {
                binary: "wal".to_owned(),
                name: name.to_owned(),
                is_selected,
            },
            missing,
        });
        assert_eq!(
            summary(&cases, &|id| id == "unit wal good")[1..],
            [
                "skipped: unit wal ring needs io_uring",
                "failed: unit wal hung",
                "1 passed, 1 failed, 2 skipped"
            ]
        );
    }
}
