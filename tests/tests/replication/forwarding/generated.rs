//! Sessions that are made from a seed get the same answers, and leave the same tables, through a replica as on the writer.
//!
//! A statement may be refused with 0A000. On the writer, it is then replaced by one that fails, and the rest is compared.

use testkit::Random;

use super::read_file;
use super::transcripts::transcript;
use super::wire::Protocol;
use crate::forwarding::rig::Rig;

const STATEMENTS: usize = 30;

/// Each group has the same chance. `#` stands for a small number, and `@` for the name of a cursor or savepoint.
const GROUPS: [&[&str]; 9] = [
    &[
        "BEGIN",
        "BEGIN",
        "BEGIN",
        "BEGIN READ ONLY",
        "BEGIN READ WRITE",
        "BEGIN ISOLATION LEVEL REPEATABLE READ",
        "COMMIT",
        "COMMIT AND CHAIN",
        "ROLLBACK AND CHAIN",
    ],
    &["SAVEPOINT @", "SAVEPOINT @", "RELEASE @", "ROLLBACK TO @"],
    &[
        "INSERT INTO t VALUES (# + 2, #) ON CONFLICT DO NOTHING RETURNING *",
        "UPDATE t SET value = value + 1 WHERE id = # RETURNING value",
        "DELETE FROM t WHERE id = # + 2",
        "INSERT INTO late VALUES (#)",
        "INSERT INTO links VALUES ($1) \\bind #",
        "SELECT nextval('numbers')",
    ],
    &[
        "TABLE t ORDER BY id",
        "SELECT count(*) FROM kept",
        "SELECT is_known(#)",
    ],
    &[
        "SET app.a = '#'",
        "SELECT set_config('app.a', 'local #', true)",
        "SELECT run('SET app.a = #')",
        "RESET app.a",
        "SELECT setting('app.a')",
        "SELECT keep(setting('app.a'))",
        "SET DateStyle = 'ISO, DMY'",
        "SET DateStyle = 'ISO, MDY'",
        "SET TimeZone = '+#'",
    ],
    &[
        "PREPARE @ AS SELECT keep('0#/05/2020'::date || ' ' || extract(epoch FROM '2020-01-01'::timestamptz))",
        "EXECUTE @",
        "SELECT set_config('app.now', extract(epoch FROM now())::text, true) IS NULL",
        "SELECT has_same_now()",
    ],
    &[
        "DECLARE @ CURSOR FOR TABLE t ORDER BY id",
        "DECLARE @ CURSOR WITH HOLD FOR TABLE t ORDER BY id",
        "SELECT open('@')",
        "FETCH @",
        "CLOSE @",
        "CLOSE ALL",
        "SELECT try('MOVE @')",
    ],
    &[
        "SELECT pg_advisory_lock(#)",
        "SELECT pg_advisory_xact_lock(#)",
        "SELECT pg_advisory_unlock(#)",
        "SELECT pg_advisory_unlock_all()",
        "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()",
        "TABLE t ORDER BY id FOR UPDATE",
    ],
    &[
        "SELECT try('INSERT INTO t VALUES (#, 0)')",
        "SELECT try('TRUNCATE late')",
        "SELECT try('SET app.a = #')",
        "SELECT try('SELECT 1 / (# - 1)')",
        "SELECT stable_try()",
        "SELECT setseed(0.#) IS NULL \\; SELECT random() \\; SELECT keep(random()::text)",
    ],
];

fn session(random: &mut Random) -> Vec<String> {
    let mut lines = Vec::new();
    for _ in 0..STATEMENTS {
        let group = random.pick(&GROUPS);
        let line = random
            .pick(group)
            .replace('#', &(1 + random.below(3)).to_string());
        lines.push(line.replace('@', random.pick(&["a", "b"])));
        // Otherwise most statements would be in a transaction that has failed.
        if random.chance(15) {
            lines.push(format!(
                "{} \\; BEGIN",
                random.pick(&["COMMIT", "COMMIT", "ROLLBACK"])
            ));
        }
    }
    lines.push("COMMIT".to_owned());
    lines
}

/// A forwarded statement fails when it runs, so its Bind and its description may precede an error that the writer raises earlier.
/// Its parameters travel in binary form, for which the context of an error has no placeholder of the value.
fn outcome(answers: &[String]) -> Vec<String> {
    let has_failed = answers.iter().any(|answer| answer.starts_with("E "));
    let is_preamble = |answer: &String| ["2 ", "T ", "n "].iter().any(|tag| answer.starts_with(tag));
    answers
        .iter()
        .filter(|answer| !(has_failed && is_preamble(answer)))
        .map(|answer| answer.replace(r" = \'...\'|", "|"))
        .collect()
}

#[test]
fn generated_sessions_get_the_writers_answers_or_a_refusal() {
    let rig = Rig::start("forwarding-generated", &[0]);
    rig.define(&read_file("generated_schema.sql"));
    let (mut compared, mut refused, mut problems) = (0, 0, Vec::new());
    for seed in testkit::seeds::seeds(150, 5000) {
        let mut random = Random::new(seed);
        let (lines, protocol) = (
            session(&mut random),
            random.pick(&[Protocol::Simple, Protocol::Extended]),
        );
        let mut lines = Vec::from_iter(lines.iter().map(String::as_str));
        let script = lines.join("\n  ");
        let found = transcript(&rig, rig.replica(0), protocol, &lines);
        let is_refusal = |index: usize| {
            found[index]
                .iter()
                .any(|answer| answer.starts_with("E ") && answer.contains("|C0A000|"))
        };
        for index in (0..lines.len()).filter(|index| is_refusal(*index)) {
            (lines[index], refused) = ("SELECT 1 / 0", refused + 1);
        }
        let expected = transcript(&rig, &rig.group.cluster.server, protocol, &lines);
        compared += lines.len();
        if let Some(index) = (0..found.len())
            .find(|index| !is_refusal(*index) && outcome(&found[*index]) != outcome(&expected[*index]))
        {
            problems.push(format!(
                "seed {seed}, {protocol:?}, line {}: {}\n  writer:  {:?}\n  replica: {:?}\n  {script}",
                index + 1,
                lines.get(index).unwrap_or(&"the tables"),
                expected[index],
                found[index]
            ));
        }
    }
    println!("{compared} statements compared, of which {refused} were refused");
    assert!(
        problems.is_empty(),
        "{} sessions differ:\n{}",
        problems.len(),
        problems[..problems.len().min(8)].join("\n")
    );
    assert!(
        refused * 10 < compared,
        "so many refusals leave little to compare"
    );
}
