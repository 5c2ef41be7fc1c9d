use super::*;

/// Parses transactions such as `x=12 y+3 ok`: a read of [1, 2] from list x, an append of 3 to y, and the outcome. Each has its
/// index as its time, and `current` requires it to see earlier commits.
fn judge(lines: &[&str]) -> Result<(), Anomaly> {
    let parse = |(line, time): (&&str, Duration)| {
        let mut transaction = Transaction {
            operations: Vec::new(),
            outcome: Outcome::Unknown,
            began: None,
        };
        for word in line.split(' ') {
            let list = u64::from(word.as_bytes()[0]);
            let values = Vec::from_iter(word.chars().filter_map(|digit| digit.to_digit(10)).map(u64::from));
            match word {
                "ok" => transaction.outcome = Outcome::Committed(time),
                "aborted" => transaction.outcome = Outcome::Aborted,
                "unknown" => transaction.outcome = Outcome::Unknown,
                "current" => transaction.began = Some(time),
                _ if word.contains('+') => transaction.operations.push(Operation::Append {
                    list,
                    value: values[0],
                }),
                _ => transaction.operations.push(Operation::Read { list, values }),
            }
        }
        transaction
    };
    check(&Vec::from_iter(
        lines.iter().zip((0..).map(Duration::from_secs)).map(parse),
    ))
}

const X: u64 = b'x' as u64;

#[test]
fn write_skew_is_accepted() {
    assert_eq!(
        judge(&["x= y= x+1 ok", "x= y= y+1 ok", "current x=1 y=1 ok"]),
        Ok(())
    );
}

#[test]
fn a_lost_update_is_found() {
    let diverged = Anomaly::DivergedList {
        list: X,
        transactions: [0, 1],
    };
    assert_eq!(judge(&["x= x+1 ok", "x= x+2 ok"]), Err(diverged));
    assert_eq!(judge(&["x= x+1 ok", "x= x+2 aborted"]), Ok(()));
    // Both values survive, but the writers were concurrent.
    assert_eq!(
        judge(&["x+1 y+1 ok", "y= x+2 ok", "x=12 ok"]),
        Err(Anomaly::Cycle(vec![0, 1]))
    );
}

#[test]
fn read_skew_is_found_even_in_an_aborted_reader() {
    for reader in ["x= y=1 ok", "x= y=1 aborted"] {
        assert_eq!(judge(&["x+1 y+1 ok", reader]), Err(Anomaly::Cycle(vec![0, 1])));
    }
}

#[test]
fn a_long_fork_is_found() {
    let history = ["x+1 ok", "y+1 ok", "x=1 y= ok", "x= y=1 ok"];
    assert_eq!(judge(&history), Err(Anomaly::Cycle(vec![0, 1, 2, 3])));
    assert_eq!(judge(&history[..3]), Ok(()));
}

#[test]
fn aborted_and_intermediate_reads_are_found() {
    assert_eq!(
        judge(&["x+1 aborted", "x=1 ok"]),
        Err(Anomaly::AbortedRead { reader: 1, writer: 0 })
    );
    assert_eq!(judge(&["x+1 x+2 ok", "x=1 ok"]), Err(Anomaly::Cycle(vec![0])));
    assert_eq!(
        judge(&["x+1 x+2 ok", "x=1 ok", "x=12 ok"]),
        Err(Anomaly::Cycle(vec![0, 1]))
    );
}

#[test]
fn a_stale_read_is_found_only_if_the_reader_must_be_current() {
    assert_eq!(
        judge(&["x+1 ok", "y+1 ok", "current x= ok"]),
        Err(Anomaly::StaleRead(vec![0, 2]))
    );
    assert_eq!(judge(&["x+1 ok", "y+1 ok", "x= ok"]), Ok(()));
    assert_eq!(judge(&["current x= ok", "x+1 ok"]), Ok(()));
}

#[test]
fn an_unknown_transaction_may_commit_late_or_never_but_not_in_part() {
    assert_eq!(judge(&["x+1 unknown", "current x= ok"]), Ok(()));
    assert_eq!(judge(&["x+1 unknown", "current x= ok", "x=1 ok"]), Ok(()));
    assert_eq!(
        judge(&["x+1 y+1 unknown", "x=1 y= ok"]),
        Err(Anomaly::Cycle(vec![0, 1]))
    );
}

#[test]
fn a_transaction_reads_one_snapshot_and_its_own_values() {
    assert_eq!(judge(&["x+1 ok", "x=1 x+2 x=12 ok"]), Ok(()));
    for reader in ["x= x=1 ok", "x+2 x=1 ok"] {
        assert_eq!(
            judge(&["x+1 ok", reader]),
            Err(Anomaly::UnstableRead { reader: 1, list: X })
        );
    }
}

#[test]
fn invented_repeated_and_reordered_values_are_found() {
    for (reader, value) in [("x=3 ok", 3), ("x=121 ok", 1), ("x=21 ok", 2)] {
        assert_eq!(
            judge(&["x+1 x+2 ok", reader]),
            Err(Anomaly::MisplacedValue { list: X, value })
        );
    }
}
