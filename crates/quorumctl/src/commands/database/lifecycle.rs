//! The commands that move a database in or out, to another version or region, or back from the archive.

use anyhow::{Result, ensure};
use api::{
    Action, ArchivedDatabase, ClientError, Cutover, DatabaseDetails, DatabaseName, Follow, Method, Nothing,
    ProblemKind, Promote, Rejoin, Undelete, Upgrade,
};
use archive::Timestamp;
use clap::{ArgGroup, Subcommand};

use super::flags::{ConsentFlags, Named};
use super::operations::{Consent, ask_for_name, route};
use super::policy::parse_milliseconds;
use super::requests::Session;
use super::text;
use super::transfers::{ExportFlags, ImportFlags};

#[derive(Subcommand, Debug)]
pub enum Verb {
    /// Copy a database of any PostgreSQL server, or load a dump, and print the URI
    #[command(
        after_help = "Example:\n  PGPASSWORD=… quorumctl database import shop --from postgresql://admin@old.example/shop --follow"
    )]
    Import(Box<ImportFlags>),
    /// End an import that follows its source, compare the data, and print the URI
    Cutover {
        /// The database
        name: DatabaseName,
        /// Go on although other sessions are connected to the source
        #[arg(long)]
        ignore_sessions: bool,
        /// Do not read all tables on both sides to compare them
        #[arg(long)]
        skip_comparison: bool,
    },
    /// Copy a database to any PostgreSQL server, or dump it to a file
    Export(ExportFlags),
    /// Give a database a later major version of PostgreSQL, after a rehearsal; its URI stays
    Upgrade {
        /// The database
        name: DatabaseName,
        /// The new major version
        #[arg(long, value_name = "VERSION")]
        to: u32,
        /// How long to keep the former state, so that this can be undone [default: 7d]
        #[arg(long, value_name = "DURATION", value_parser = parse_milliseconds)]
        keep: Option<u64>,
        /// Only rehearse: report whether the upgrade works, and how long the database would be unavailable
        #[arg(long)]
        check: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Bring a deleted or lost database back from the archive, and print its URI
    Undelete {
        /// The database
        name: DatabaseName,
        /// Its former name, or a volume's UUID, as in `database list --deleted` [default: the same name]
        #[arg(long, value_name = "NAME|UUID")]
        from: Option<String>,
        /// Leave out the transactions that ended after this time
        #[arg(long)]
        time: Option<Timestamp>,
        #[command(flatten)]
        consent: ConsentFlags,
    },
    /// Restore a database's archive into a temporary copy, and check that with pg_amcheck
    Drill(Named),
    /// Make databases whole again: from three surviving copies, or on new nodes from the archive
    #[command(group = ArgGroup::new("which").args(["name", "all"]).required(true))]
    Rebuild {
        /// The database
        name: Option<DatabaseName>,
        /// Rebuild all databases that need it
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        consent: ConsentFlags,
    },
    /// Create a follower of a database in another region, and print its URI
    Follow {
        /// The new database in this region
        name: DatabaseName,
        /// The source's region, as in the supervisor's --region [default: the only one]
        #[arg(long, value_name = "NAME")]
        region: Option<String>,
        /// The database to follow [default: the same name]
        #[arg(long, value_name = "DATABASE")]
        of: Option<DatabaseName>,
    },
    /// Make this region's follower the primary without loss; its source then follows it
    Switchover(Named),
    /// Make this region's follower the primary although its source may be lost
    Promote {
        /// The follower
        name: DatabaseName,
        /// Do not take further log from the source's archive, such as when its store hangs
        #[arg(long)]
        skip_archive: bool,
        #[command(flatten)]
        consent: ConsentFlags,
    },
    /// Make this region's former primary follow the new one, and keep the commits that this lacks
    Rejoin {
        /// The former primary
        name: DatabaseName,
        /// The new primary's region, as in the supervisor's --region [default: the only one]
        #[arg(long, value_name = "NAME")]
        region: Option<String>,
        /// Confirm that the database is to follow one that was the primary before it
        #[arg(long)]
        undo_promotion: bool,
        #[command(flatten)]
        consent: ConsentFlags,
    },
}

impl Session {
    pub(super) async fn perform(&self, verb: &Verb) -> Result<()> {
        let (name, action, consent) = match verb {
            Verb::Import(flags) => return self.import(flags).await,
            Verb::Export(flags) => return self.export(flags).await,
            &Verb::Cutover {
                ref name,
                ignore_sessions,
                skip_comparison,
            } => {
                return self
                    .cut_over(
                        name,
                        Cutover {
                            ignore_sessions,
                            skip_comparison,
                        },
                    )
                    .await;
            }
            &Verb::Upgrade {
                ref name,
                to,
                keep,
                check,
                yes,
            } => {
                return self
                    .upgrade(
                        name,
                        Upgrade {
                            to,
                            only_rehearse: check,
                            keep_ms: keep,
                        },
                        yes,
                    )
                    .await;
            }
            Verb::Rebuild { name, consent, .. } => return self.rebuild(name.as_ref(), consent.get()).await,
            Verb::Undelete {
                name,
                from,
                time,
                consent,
            } => {
                let undelete = Undelete {
                    from: from.clone(),
                    time: time.map(text::rfc3339),
                };
                (name, Action::Undelete(undelete), consent.get())
            }
            Verb::Drill(Named { name }) => (name, Action::Drill(Nothing {}), Consent::Ask),
            Verb::Follow { name, region, of } => (
                name,
                Action::Follow(Follow {
                    region: region.clone(),
                    of: of.clone(),
                }),
                Consent::Ask,
            ),
            Verb::Switchover(Named { name }) => (name, Action::Switchover(Nothing {}), Consent::Ask),
            Verb::Promote {
                name,
                skip_archive,
                consent,
            } => (
                name,
                Action::Promote(Promote {
                    skip_archive: *skip_archive,
                }),
                consent.get(),
            ),
            Verb::Rejoin {
                name,
                region,
                undo_promotion,
                consent,
            } => {
                let rejoin = Rejoin {
                    region: region.clone(),
                    undo_promotion: *undo_promotion,
                };
                (name, Action::Rejoin(rejoin), consent.get())
            }
        };
        self.operate(name, action, consent).await
    }

    async fn cut_over(&self, name: &DatabaseName, options: Cutover) -> Result<()> {
        let mut operation = self.operation_of(name).await?;
        // A repetition finds the import ended.
        if operation.ended_at_ms.is_none() || !matches!(&operation.action, Action::Import(it) if it.follow) {
            let route = route(&operation, "/cutover");
            operation = self
                .persist(async |client| client.send(Method::POST, &route, &options).await)
                .await?;
        }
        let operation = self.follow(operation).await?;
        if let Some(problem) = operation
            .problem
            .as_ref()
            .filter(|_| operation.ended_at_ms.is_none())
        {
            anyhow::bail!("the cutover is refused, and the import goes on following its source: {problem}");
        }
        self.report(operation).await
    }

    /// A person sees the rehearsal's result before the question.
    async fn upgrade(&self, name: &DatabaseName, upgrade: Upgrade, is_confirmed: bool) -> Result<()> {
        let action = Action::Upgrade(upgrade.clone());
        if !is_confirmed && !upgrade.only_rehearse && self.plan(name, &action).await?.needs_confirmation {
            let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stdin());
            ensure!(
                is_terminal,
                "an upgrade stops database {name}; confirm it with --yes, or rehearse it with --check"
            );
            let rehearsal = Action::Upgrade(Upgrade {
                only_rehearse: true,
                ..upgrade
            });
            let mut rehearsed = self.follow(self.start(name, rehearsal).await?).await?;
            // The plan repeats them.
            rehearsed.notes.clear();
            self.require_success(&rehearsed)?;
        }
        self.operate(
            name,
            action,
            if is_confirmed {
                Consent::Given
            } else {
                Consent::Ask
            },
        )
        .await
    }

    pub(super) async fn archived(&self) -> Result<Vec<ArchivedDatabase>, ClientError> {
        self.client.call(Method::GET, "/v1/archived-databases").await
    }

    /// Returns the databases that may need a rebuild, each with its action.
    async fn find_damaged(&self, only: Option<&DatabaseName>) -> Result<Vec<(DatabaseName, Action)>> {
        let present: Vec<DatabaseDetails> = self.client.call(Method::GET, "/v1/databases").await?;
        let mut found = Vec::new();
        for DatabaseDetails { database, lifecycle } in present {
            match lifecycle.operation {
                Some(it) if it.ended_at_ms.is_none() && matches!(it.action, Action::Undelete(_)) => {
                    found.push((database.name, it.action))
                }
                _ if lifecycle.is_placeholder => {}
                _ => found.push((database.name, Action::Rebuild(Nothing {}))),
            }
        }
        found.retain(|(name, _)| only.is_none_or(|only| only == name));
        if only.is_some() && !found.is_empty() {
            return Ok(found);
        }
        let archived = match self.archived().await {
            Err(error) if !found.is_empty() => {
                eprintln!("quorumctl: the archive is not searched for lost databases: {error}");
                Vec::new()
            }
            archived => archived?,
        };
        for lost in archived
            .into_iter()
            .filter(|it| it.is_lost && only.is_none_or(|only| *only == it.name))
        {
            if lost.had_other_regions && only.is_none() {
                eprintln!(
                    "quorumctl: {0} is left out, because another region may have its primary: use `database follow {0}` or `undelete {0}`",
                    lost.name
                );
            } else if found.iter().all(|(name, _)| *name != lost.name) {
                found.push((lost.name, Action::Undelete(Undelete::default())));
            }
        }
        Ok(found)
    }

    async fn rebuild(&self, only: Option<&DatabaseName>, consent: Consent) -> Result<()> {
        let mut found = self.find_damaged(only).await?;
        if let Some(name) = only {
            let action = found
                .pop()
                .map_or(Action::Rebuild(Nothing {}), |(_, action)| action);
            return self.operate(name, action, consent).await;
        }
        let (mut plans, mut failures) = (Vec::new(), Vec::new());
        for (name, action) in found {
            match self.plan(&name, &action).await {
                Ok(plan) => plans.push((name, plan)),
                // It has its quorum.
                Err(ClientError::Refused(problem)) if problem.kind == ProblemKind::Invalid => {}
                Err(error) => failures.push(format!("{name}: {error}")),
            }
        }
        let effects = Vec::from_iter(plans.iter().flat_map(|(_, plan)| plan.effects.first().cloned()));
        eprint!("{}", text::printable(&text::lines(&effects)));
        if consent == Consent::Ask && plans.iter().any(|(_, plan)| plan.needs_confirmation) {
            let refusal = "a rebuild gives up the copies that do not answer";
            ask_for_name(
                &"all",
                "Give up the other copies of these databases? Their name here is \"all\".",
                refusal,
                "changed",
            )?;
        }
        let mut rebuilt = Vec::new();
        for (name, plan) in plans.into_iter().filter(|_| consent != Consent::OnlyPlan) {
            let outcome = async {
                let operation = self.follow(self.start(&name, plan.action).await?).await?;
                self.require_success(&operation).map(|()| operation)
            };
            match outcome.await {
                Ok(operation) => rebuilt.push(operation),
                Err(error) => failures.push(format!("{name}: {error:#}")),
            }
        }
        self.print(rebuilt, |all| {
            format!("Databases that were rebuilt: {}.\n", all.len())
        })?;
        ensure!(
            failures.is_empty(),
            "these databases were not rebuilt:\n{}",
            failures.join("\n")
        );
        Ok(())
    }
}
