//! The commands of each verb, as the manual gives them, and their effects on the model.

use api::{Access, ComputeState, DatabaseDetails, Policy, State};
use deployment::{Signal, kill};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::checks::{self, show};
use super::clients::Clients;
use super::ledger::{Ledger, Rows, now_ms};
use super::model::{Database, Model, Region, Settings, Side, Superseded, Trouble};
use super::steps::{Change, Interruption, Process, Step, Verb};
use super::world::{World, eventually};

struct Operator<'a> {
    world: &'a mut World,
    model: &'a mut Model,
    interruption: Option<Interruption>,
}

pub fn perform(step: &Step, world: &mut World, model: &mut Model, clients: Option<&Clients>) {
    let mut operator = Operator {
        world,
        model,
        interruption: step.interruption,
    };
    match step.verb {
        Verb::Create(name, region) => operator.create(name, region),
        Verb::Set(name, region, change) => operator.set(name, region, change),
        Verb::ResetPassword(name) => operator.reset_password(name),
        Verb::Branch(name, branch, back) => operator.branch(name, branch, back, clients.unwrap()),
        Verb::Restore(name, back) => operator.restore(name, back),
        Verb::Rename(name, new_name) => operator.rename(name, new_name, clients.unwrap()),
        Verb::Undelete(name) => operator.undelete(name),
        Verb::Reload(name) => operator.reload(name),
        Verb::Drill(name, region) => drop(operator.run::<Value>(region, &format!("database drill {name}"))),
        Verb::Sleep(name, region) => operator.sleep(name, region),
        Verb::Split(name, region) => operator.split(name, region),
        Verb::Follow(name) => operator.follow(name),
        Verb::Failover(name) => operator.fail_over(name),
        Verb::Switchover(name) => operator.switch_over(name),
        Verb::Promote(name) => operator.promote(name),
        Verb::Rejoin(name) => operator.rejoin(name),
        Verb::RemoveFollower(name) => operator.remove_follower(name),
        Verb::Delete(name, region) => operator.delete(name, region),
        Verb::Kill(name, region, process) => operator.kill(name, region, process),
        Verb::Fail(trouble) => {
            operator.world.fail(trouble);
            operator.model.trouble = Some(trouble);
        }
        Verb::Recover => operator.recover(),
    }
}

fn new_side(access: Access, policy: Policy, shares: u32) -> Side {
    Side {
        access,
        policy,
        shares,
        may_sleep: false,
    }
}

impl Operator<'_> {
    /// Makes the interrupted attempt at a step's main command, if it has one.
    fn interrupt(&self, region: Region, arguments: &str) -> bool {
        let interrupt = |interruption| self.world.interrupt(region, arguments, interruption);
        self.interruption.map(interrupt).is_some()
    }

    /// Runs a step's main command. Unless something is amiss, it must succeed the first time.
    #[track_caller]
    fn run<T: DeserializeOwned>(&self, region: Region, arguments: &str) -> T {
        if self.interrupt(region, arguments) || self.model.trouble.is_some() {
            self.world.insist(region, arguments)
        } else {
            self.world.run(region, arguments)
        }
    }

    /// Like [`Operator::run`], for a command whose repetition says `done` if the interrupted attempt has succeeded.
    #[track_caller]
    fn run_once(&self, region: Region, arguments: &str, done: &str) {
        if !self.interrupt(region, arguments) && self.model.trouble.is_none() {
            return drop(self.world.run::<Value>(region, arguments));
        }
        eventually(|| match self.world.ask::<Value>(region, arguments) {
            Err(message) if !message.contains(done) => Err(message),
            _ => Ok(()),
        });
    }

    fn primary(&mut self, name: &str) -> Region {
        self.model.database(name).primary
    }

    fn create(&mut self, name: &str, region: Region) {
        let access: Access = self.run(region, &format!("database create {name}"));
        let created = self
            .world
            .psql(&access.uri, "CREATE TABLE ledger (id bigint PRIMARY KEY)");
        created.unwrap();
        self.world.run::<Value>(
            region,
            &format!("database set {name} pg_quorum.writable_readers=on"),
        );
        let settings = Settings {
            work_mem_mb: 8,
            tracks_commits: false,
            quota_gb: None,
        };
        let database = Database::new(
            region,
            new_side(access, Policy::default(), 1),
            settings,
            Ledger::default(),
        );
        self.model.databases.insert(name.to_owned(), database);
    }

    fn set(&mut self, name: &str, region: Region, change: Change) {
        let Database { sides, settings, .. } = self.model.database(name);
        let policy = &mut sides[region].as_mut().unwrap().policy;
        let flags = match change {
            Change::Cores(cores) => {
                policy.cpu.max = cores.into();
                format!("--cpu 0.25:{cores}")
            }
            Change::Replicas(count) => {
                (policy.replicas.min, policy.replicas.max) = (count, count);
                format!("--replicas {count}:{count}")
            }
            Change::Allow(network) => {
                policy.allowed_networks = vec![format!("10.{network}.0.0/16"), "127.0.0.0/8".to_owned()];
                format!("--allow {}", policy.allowed_networks.join(","))
            }
            Change::WorkMem(megabytes) => {
                settings.work_mem_mb = megabytes;
                format!("work_mem={megabytes}MB")
            }
            Change::TracksCommits(is_on) => {
                settings.tracks_commits = is_on;
                format!("track_commit_timestamp={is_on}")
            }
            Change::Quota(gigabytes) => {
                settings.quota_gb = Some(gigabytes);
                format!("--quota {gigabytes}GB")
            }
        };
        self.run::<Value>(region, &format!("database set {name} {flags}"));
    }

    fn reset_password(&mut self, name: &str) {
        let primary = self.primary(name);
        let access: Access = self.run(primary, &format!("database reset-password {name}"));
        let database = self.model.database(name);
        let former = std::mem::replace(&mut database.side(primary).access, access.clone());
        assert!(
            self.world.psql(&former.uri, "SELECT").is_err(),
            "the former password still works"
        );
        if let Some(follower) = &mut database.sides[1 - primary] {
            let credentials = |access: &Access| access.uri.split('@').next().map(str::to_owned);
            follower.access = eventually(|| {
                let printed = self.world.ask(1 - primary, &format!("database uri {name}"))?;
                let is_new = credentials(&printed) == credentials(&access);
                is_new
                    .then_some(printed)
                    .ok_or("the follower prints the former password".to_owned())
            });
        }
    }

    fn branch(&mut self, name: &str, branch: &str, back: Option<u64>, clients: &Clients) {
        let mut original = self.model.database(name).clone();
        let (region, now) = (original.primary, now_ms());
        let time_ms = back.map(|percent| now - (now - original.primary_since_ms) * percent / 100);
        let time = time_ms.map(|time| jiff::Timestamp::from_millisecond(time.cast_signed()).unwrap());
        let flag = time.map(|time| format!("--time {time}")).unwrap_or_default();
        let access = self.run(region, &format!("database branch {name} {branch} {flag}"));
        let shown_ms = eventually(|| show(self.world, region, branch)).created_at_ms;
        for mut outcome in clients.so_far() {
            if outcome.writer != Some(region) {
                outcome.attempt.confirmed_ms = None;
            }
            original.ledger.0.insert(outcome.row, outcome.attempt);
        }
        let ledger = original
            .ledger
            .at(time_ms.unwrap_or(shown_ms), time_ms.unwrap_or_else(now_ms));
        let side = original.side(region);
        let side = new_side(access, side.policy.clone(), side.shares);
        let mut database = Database::new(region, side, original.settings, ledger);
        if time.is_some() {
            // The past may have had fewer shares.
            database.side(region).shares = checks::shares(self.world, region, branch);
        }
        self.model.databases.insert(branch.to_owned(), database);
    }

    fn restore(&mut self, name: &str, back: u64) {
        let (region, now) = (self.primary(name), now_ms());
        let time_ms = now - (now - self.model.database(name).primary_since_ms) * back / 100;
        let time = jiff::Timestamp::from_millisecond(time_ms.cast_signed()).unwrap();
        self.run::<Value>(region, &format!("database restore {name} --time {time} --yes"));
        let database = self.model.database(name);
        (database.ledger, database.restored_at_ms) = (database.ledger.at(time_ms, time_ms), now_ms());
        self.note_new_volume(name);
    }

    fn undelete(&mut self, name: &str) {
        let region = self.primary(name);
        self.world
            .run::<Value>(region, &format!("database delete {name} --yes"));
        self.run_once(
            region,
            &format!("database undelete {name} --yes"),
            "already exists",
        );
        self.note_new_volume(name);
    }

    fn reload(&mut self, name: &str) {
        let region = self.primary(name);
        let dump = self.world.regions[region]
            .cluster
            .layout
            .sockets()
            .join(format!("{}.dump", now_ms()));
        self.run_once(
            region,
            &format!("database export {name} --to {}", dump.display()),
            "name a new file",
        );
        self.world
            .insist::<Value>(region, &format!("database wait {name}"));
        self.run::<Value>(
            region,
            &format!("database import {name} --from {} --yes", dump.display()),
        );
        self.model.database(name).restored_at_ms = now_ms();
        self.note_new_volume(name);
    }

    /// Also deletes the former state.
    fn note_new_volume(&mut self, name: &str) {
        let (region, since_ms) = (self.primary(name), now_ms());
        // A repetition may have left a second one.
        let listed: Vec<DatabaseDetails> = self.world.run(region, "database list");
        for former in listed
            .iter()
            .filter(|it| it.lifecycle.former_state.is_some() && !it.lifecycle.is_placeholder)
        {
            let command = format!("database delete {} --yes", former.database.name);
            self.world.insist::<Value>(region, &command);
        }
        let volume = eventually(|| show(self.world, region, name)).volume;
        let shares = checks::shares(self.world, region, name);
        let database = self.model.database(name);
        database.primary_since_ms = since_ms;
        let side = database.side(region);
        (side.access.volume, side.shares) = (volume, shares);
    }

    fn rename(&mut self, name: &str, new_name: &str, clients: &Clients) {
        let region = self.primary(name);
        self.run::<Value>(region, &format!("database rename {name} {new_name}"));
        let mut database = self.model.databases.remove(name).unwrap();
        let attempts = clients.so_far().into_iter().map(|it| (it.row, it.attempt));
        database.ledger.0.extend(attempts);
        let access = &mut database.side(region).access;
        access.name = new_name.parse().unwrap();
        for uri in [&mut access.uri, &mut access.reader_uri] {
            *uri = uri.replace(&format!(".{name}"), &format!(".{new_name}"));
        }
        self.model.databases.insert(new_name.to_owned(), database);
    }

    fn sleep(&mut self, name: &str, region: Region) {
        self.run::<Value>(region, &format!("database set {name} --sleep-after 1s"));
        eventually(|| {
            let shown = show(self.world, region, name)?;
            let is_asleep = shown.state == State::Sleeping;
            is_asleep
                .then_some(())
                .ok_or(format!("{name} does not sleep: {shown:?}"))
        });
        self.world
            .run::<Value>(region, &format!("database set {name} --sleep-after 5m"));
        self.model.database(name).side(region).may_sleep = true;
    }

    fn split(&mut self, name: &str, region: Region) {
        self.run::<Value>(region, &format!("database set {name} --shares 2"));
        self.model.database(name).side(region).shares = 2;
    }

    /// Gives the operator a token for the volume.
    fn issue_token(&self, region: Region, volume: uuid::Uuid) {
        let pki = self.world.pki();
        let command = format!("--volume {volume} pki token --dir {pki} --name volume-{volume}");
        self.world.run::<Value>(region, &command);
    }

    fn follow(&mut self, name: &str) {
        let source = self.primary(name);
        let volume = self.model.database(name).side(source).access.volume;
        self.issue_token(source, volume);
        self.run_once(1 - source, &format!("database follow {name}"), "already exists");
        let policy = self.model.database(name).side(source).policy.clone();
        self.note_follower(name, policy);
    }

    fn note_follower(&mut self, name: &str, policy: Policy) {
        let region = 1 - self.primary(name);
        let access: Access = self.world.run(region, &format!("database uri {name}"));
        self.issue_token(region, access.volume);
        let shares = checks::shares(self.world, region, name);
        let database = self.model.database(name);
        database.sides[region] = Some(new_side(access, policy, shares));
        database.replicated.clear();
    }

    fn fail_over(&mut self, name: &str) {
        let primary = self.primary(name);
        let writer = |world: &World| {
            eventually(|| {
                let mut computes = show(world, primary, name)?.computes.into_iter();
                let writer = computes.find(|compute| compute.state == ComputeState::Writer);
                writer
                    .and_then(|writer| writer.pid)
                    .ok_or(format!("{name} has no writer"))
            })
        };
        let former = writer(self.world);
        self.run::<Value>(primary, &format!("database failover {name}"));
        // After an interruption, two failovers may have led back.
        assert!(
            self.interruption.is_some() || writer(self.world) != former,
            "the writer is the same"
        );
    }

    fn switch_over(&mut self, name: &str) {
        let follower = 1 - self.primary(name);
        self.run_once(
            follower,
            &format!("database switchover {name}"),
            "is the primary here",
        );
        self.exchange_roles(name);
    }

    fn exchange_roles(&mut self, name: &str) {
        let database = self.model.database(name);
        (database.primary, database.primary_since_ms) = (1 - database.primary, now_ms());
        database.replicated.clear();
    }

    fn promote(&mut self, name: &str) {
        let follower = 1 - self.primary(name);
        self.run_once(
            follower,
            &format!("database promote {name} --yes"),
            "is the primary here",
        );
        // If it reaches the source, it is a switchover.
        if self.model.is_parted() {
            let may_commit = self.model.trouble == Some(Trouble::Link);
            let database = self.model.database(name);
            let stranded = database.ledger.doubt_all_but(&database.replicated);
            database.superseded = Some(Superseded { stranded, may_commit });
        }
        self.exchange_roles(name);
    }

    fn recover(&mut self) {
        self.world.recover(self.model.trouble.take().unwrap());
        for (name, database) in &self.model.databases {
            let is_awake = database.sides.iter().flatten().all(|side| !side.may_sleep);
            if database.is_in_both_regions() && is_awake {
                // The clients go on until the regions have settled.
                checks::roles(self.world, name, database, [true; 2]);
            }
        }
    }

    fn rejoin(&mut self, name: &str) {
        let primary = self.primary(name);
        self.run::<Value>(1 - primary, &format!("database rejoin {name} --yes"));
        let listed: Vec<DatabaseDetails> = self.world.run(1 - primary, "database list");
        let names = listed.iter().map(|it| it.database.name.as_str());
        let clones = Vec::from_iter(names.filter(|volume| volume.starts_with(&format!("{name}-lost-"))));
        let uri = self.model.database(name).side(primary).access.uri.clone();
        let mut kept = eventually(|| checks::rows(self.world, &uri));
        for clone in &clones {
            kept.extend(self.take_rows(1 - primary, clone));
        }
        let lost = &self.model.database(name).superseded.take().unwrap().stranded - &kept;
        assert!(
            lost.is_empty(),
            "neither the primary nor {clones:?} has the rows {lost:?}"
        );
        if !clones.is_empty() {
            let policy = self.model.database(name).side(1 - primary).policy.clone();
            self.note_follower(name, policy);
        }
    }

    /// Reads and deletes the clone that a rejoin has left.
    fn take_rows(&self, region: Region, clone: &str) -> Rows {
        let access: Access = self.world.run(region, &format!("database branch {clone} lost"));
        let rows = checks::rows(self.world, &access.uri).unwrap();
        for name in ["lost", clone] {
            self.world
                .run::<Value>(region, &format!("database delete {name} --yes"));
        }
        rows
    }

    fn remove_follower(&mut self, name: &str) {
        let database = self.model.database(name);
        let (primary, follower) = (database.primary, database.missed_follower.take().unwrap());
        self.run::<Value>(primary, &format!("--volume {name} follower remove {follower}"));
    }

    fn delete(&mut self, name: &str, region: Region) {
        self.run_once(
            region,
            &format!("database delete {name} --yes"),
            "there is no database",
        );
        let is_parted = self.model.is_parted();
        let database = self.model.database(name);
        let deleted = database.sides[region].take().unwrap();
        if region == database.primary {
            self.model.databases.remove(name);
        } else if is_parted {
            database.missed_follower = Some(deleted.access.volume);
        }
    }

    fn kill(&mut self, name: &str, region: Region, process: Process) {
        let server = |world: &World| {
            eventually(|| {
                let mut computes = show(world, region, name)?.computes;
                computes.sort_by_key(|compute| compute.state != ComputeState::Writer);
                let server = computes
                    .first()
                    .and_then(|compute| world.regions[region].server_of(compute));
                server.ok_or(format!("{name} has no server"))
            })
        };
        match process {
            Process::Server => server(self.world).kill_everything().unwrap(),
            Process::Agent => {
                let postmaster = server(self.world).postmaster().unwrap();
                let status = std::fs::read_to_string(format!("/proc/{postmaster}/status")).unwrap();
                let parent = status
                    .lines()
                    .find_map(|line| line.strip_prefix("PPid:"))
                    .unwrap();
                kill(parent.trim().parse().unwrap(), Signal::KILL);
            }
            Process::Supervisor => self.world.restart_supervisor(region),
            Process::Gateway => {
                self.world.regions[region].kill_gateway(0);
                self.world.regions[region].start_gateway(0);
            }
            Process::Node(node) => {
                self.world.regions[region].cluster.kill_node(node);
                self.world.regions[region].cluster.start_node(node);
            }
        }
    }
}
