//! Shows an operation's plan, starts it, and follows it to its end.

use std::io::{IsTerminal, stdin};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use api::{
    Access, Action, Client, ClientError, DatabaseName, Method, Operation, OperationState, Plan, ProblemKind,
    StartOperation,
};
use uuid::Uuid;

use super::requests::{Session, path};
use super::text;

/// How often to ask for an operation's state, and how long to wait for a supervisor that restarts.
const POLL: Duration = Duration::from_millis(100);
const RESTART_TIMEOUT: Duration = Duration::from_mins(2);

/// What to do after the plan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    Given,
    Ask,
    OnlyPlan,
}

/// Lets the user confirm by typing a database's name. `refusal` is the error without a terminal.
pub fn ask_for_name(name: &DatabaseName, question: &str, refusal: &str, outcome: &str) -> Result<()> {
    ensure!(stdin().is_terminal(), "{refusal}; confirm it with --yes");
    eprint!("{question} Type its name: ");
    let mut answer = String::new();
    stdin()
        .read_line(&mut answer)
        .context("could not read the answer")?;
    ensure!(
        answer.trim() == name.as_str(),
        "the name does not match; nothing was {outcome}"
    );
    Ok(())
}

impl Session {
    pub(super) async fn operate(&self, name: &DatabaseName, action: Action, consent: Consent) -> Result<()> {
        let plan: Plan = self
            .client
            .send(Method::POST, &path(name, "/plans"), &action)
            .await?;
        if consent == Consent::OnlyPlan {
            return self.print(plan, |plan| text::lines(&plan.effects));
        }
        eprint!("{}", text::printable(&text::lines(&plan.effects)));
        if consent == Consent::Ask {
            let refusal = format!("a {} replaces the data of database {name}", action.noun());
            ask_for_name(
                name,
                &format!("Replace the data of database {name}?"),
                &refusal,
                "changed",
            )?;
        }
        let request = StartOperation {
            id: Some(Uuid::new_v4()),
            action: plan.action,
        };
        let start = async |client: &Client| {
            client
                .send(Method::POST, &path(name, "/operations"), &request)
                .await
        };
        let started = self.persist(start).await;
        let started = started.map_err(|error| unknown_outcome(error, name))?;
        self.follow(started).await
    }

    pub(super) async fn wait(&self, name: &DatabaseName) -> Result<()> {
        self.follow(self.operation_of(name).await?).await
    }

    pub(super) async fn cancel(&self, name: &DatabaseName) -> Result<()> {
        let path = format!("/v1/operations/{}/cancel", self.operation_of(name).await?.id);
        let operation: Operation = self.client.call(Method::POST, &path).await?;
        self.print(operation, |operation| {
            format!(
                "The {} has ended, and database {name} is unchanged.\n",
                operation.action.noun()
            )
        })
    }

    async fn operation_of(&self, name: &DatabaseName) -> Result<Operation> {
        let operation = self.show(name).await?.lifecycle.operation;
        operation.with_context(|| format!("database {name} has had no operation"))
    }

    async fn follow(&self, mut operation: Operation) -> Result<()> {
        let (name, noun) = (operation.database.clone(), operation.action.noun());
        let (route, mut shown) = (format!("/v1/operations/{}", operation.id), None);
        while operation.state == OperationState::Running {
            if let Some(progress) = operation.progress.take_if(|it| shown.as_ref() != Some(it)) {
                eprintln!("quorumctl: {}", text::printable(shown.insert(progress)));
            }
            tokio::time::sleep(POLL).await;
            let polled = self
                .persist(async |client| client.call(Method::GET, &route).await)
                .await;
            operation = polled.map_err(|error| unknown_outcome(error, &name))?;
        }
        let summary = match (&operation.problem, operation.state, &operation.action) {
            (Some(problem), ..) => {
                bail!("the {noun} has failed, and database {name} is unchanged: {problem}")
            }
            (_, OperationState::Canceled, _) => {
                bail!("the {noun} was canceled, and database {name} is unchanged")
            }
            (.., Action::Rename(rename)) => {
                let access: Access = self
                    .client
                    .call(Method::GET, &path(&rename.to, "/access"))
                    .await?;
                text::uri(&access)
            }
            _ => text::replaced(&operation),
        };
        self.print(operation, |_| summary)
    }

    /// Repeats a request while the supervisor restarts.
    async fn persist(
        &self,
        request: impl AsyncFn(&Client) -> Result<Operation, ClientError>,
    ) -> Result<Operation, ClientError> {
        let (began, mut has_warned) = (Instant::now(), false);
        loop {
            match request(&self.client).await {
                Err(error) if is_passing(&error) && began.elapsed() < RESTART_TIMEOUT => {
                    if !std::mem::replace(&mut has_warned, true) {
                        eprintln!("quorumctl: trying again: {}", text::printable(&error.to_string()));
                    }
                    tokio::time::sleep(5 * POLL).await;
                }
                outcome => return outcome,
            }
        }
    }
}

fn is_passing(error: &ClientError) -> bool {
    match error {
        ClientError::Config(_) => false,
        ClientError::NoAnswer { .. } => true,
        ClientError::Refused(problem) => problem.kind == ProblemKind::Unavailable,
    }
}

fn unknown_outcome(error: ClientError, name: &DatabaseName) -> anyhow::Error {
    match is_passing(&error) {
        true => anyhow::anyhow!("{error}. The operation may go on: see `quorumctl database wait {name}`"),
        false => error.into(),
    }
}
