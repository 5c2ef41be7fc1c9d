use super::*;

/// A certifier whose entries are at 10, 20 and so on. The one at 10 is its start.
#[derive(Default)]
struct Journal {
    certifier: Certifier<16>,
    end: u64,
    durable: u64,
    now: Duration,
}

impl Journal {
    fn ask(&mut self, request: Request<'_>) -> Result<u64, Refusal> {
        let log = |_: &Entry<'_>| {
            self.end += 10;
            Position(self.end)
        };
        match self
            .certifier
            .decide(&request, self.now, Position(self.durable), log)
        {
            Answer::Accepted(position) => Ok(position.0),
            Answer::Refused(refusal) => Err(refusal),
        }
    }

    fn commit(&mut self, proposal: Proposal<'_>) -> Result<u64, Refusal> {
        self.ask(Request::Commit(proposal))
    }
}

fn write(token: u64, base: u64, row: &str) -> Proposal<'static> {
    Proposal {
        token: Token(token),
        base: Position(base),
        changes_schema: false,
        contender: Contender {
            session: token,
            losses: 0,
        },
        keys: vec![KeyName::default().and(row.as_bytes()).exclusive()],
        changes: b"",
    }
}

fn ddl(token: u64, base: u64) -> Proposal<'static> {
    Proposal {
        changes_schema: true,
        ..write(token, base, "")
    }
}

#[test]
fn the_first_of_two_writers_of_a_row_wins() {
    let mut journal = Journal::default();
    assert_eq!(journal.commit(write(1, 10, "a")), Ok(20));
    assert_eq!(journal.commit(write(2, 10, "a")), Err(Refusal::Conflict));
    assert_eq!(journal.commit(write(3, 10, "b")), Ok(30));
    assert_eq!(journal.commit(write(4, 20, "a")), Ok(40));
}

#[test]
fn a_base_from_before_the_start_or_beyond_the_end_is_refused() {
    let mut journal = Journal {
        end: 100,
        ..Journal::default()
    };
    assert_eq!(journal.commit(write(1, 100, "a")), Err(Refusal::Outdated));
    assert_eq!(journal.commit(write(2, 120, "a")), Err(Refusal::Outdated));
    assert_eq!(journal.commit(write(3, 110, "a")), Ok(120));
}

#[test]
fn a_request_is_refused_after_its_cancellation_and_after_itself() {
    let mut journal = Journal::default();
    assert_eq!(journal.ask(Request::Cancel(Token(1))), Ok(20));
    assert_eq!(journal.commit(write(1, 10, "a")), Err(Refusal::Conflict));
    assert_eq!(journal.commit(write(2, 10, "a")), Ok(30));
    assert_eq!(journal.commit(write(2, 10, "b")), Err(Refusal::Conflict));
}

#[test]
fn a_change_of_the_schema_conflicts_with_everything() {
    let mut journal = Journal::default();
    assert_eq!(journal.commit(write(1, 10, "a")), Ok(20));
    assert_eq!(journal.commit(ddl(2, 10)), Err(Refusal::Conflict));
    assert_eq!(journal.commit(ddl(3, 20)), Ok(30));
    assert_eq!(journal.commit(write(4, 20, "b")), Err(Refusal::Conflict));
}

#[test]
fn a_fence_holds_until_its_transaction_or_its_lease_ends() {
    let mut journal = Journal::default();
    assert_eq!(journal.ask(Request::Fence(Token(1))), Ok(10));
    assert_eq!(journal.ask(Request::Fence(Token(2))), Err(Refusal::Fenced));
    journal.now += FENCE_LEASE / 2;
    assert_eq!(journal.ask(Request::Renew(Token(1))), Ok(10));
    journal.now += FENCE_LEASE / 2;
    assert_eq!(journal.commit(write(3, 10, "a")), Err(Refusal::Fenced));
    assert_eq!(journal.commit(ddl(1, 10)), Ok(20));
    assert_eq!(journal.ask(Request::Renew(Token(1))), Err(Refusal::Fenced));
    assert_eq!(journal.ask(Request::Fence(Token(2))), Ok(20));
    journal.now += FENCE_LEASE;
    assert_eq!(journal.commit(write(4, 20, "a")), Ok(30));
}

#[test]
fn a_session_that_keeps_losing_goes_next() {
    let mut journal = Journal::default();
    let far = |token, base, losses| Proposal {
        contender: Contender { session: 99, losses },
        ..write(token, base, "a")
    };
    assert_eq!(journal.commit(write(1, 10, "a")), Ok(20));
    assert_eq!(journal.commit(far(2, 10, 2)), Err(Refusal::Conflict));
    assert_eq!(journal.commit(write(3, 20, "a")), Err(Refusal::Reserved));
    assert_eq!(journal.commit(far(4, 20, 3)), Ok(30));
    assert_eq!(journal.commit(write(5, 30, "a")), Ok(40));
    assert_eq!(journal.commit(far(6, 30, 2)), Err(Refusal::Conflict));
    journal.now += RESERVATION;
    assert_eq!(journal.commit(write(7, 40, "a")), Ok(50));
}

#[test]
fn a_reader_waits_for_durable_entries_only() {
    let mut journal = Journal::default();
    assert_eq!(journal.ask(Request::Latest), Ok(10));
    assert_eq!(journal.commit(write(1, 10, "a")), Ok(20));
    assert_eq!(journal.commit(write(2, 10, "b")), Ok(30));
    journal.durable = 25;
    assert_eq!(journal.ask(Request::Latest), Ok(20));
}
