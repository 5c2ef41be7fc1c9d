//! Imports an upgraded cluster whose placeholders stand for forks of the old volume.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use client::{
    ClientConfig, ImportOrigin, OwnFiles, Source, TakeRequest, Taken, import_base_from, take_volume,
};
use pgdata::{Failure, Layout, for_each_fork, measure, stopped_cluster, walk};
use types::{BLOCK_SIZE, Base, ComputeId, ContentItem, Owner, RelFork};
use uuid::Uuid;
use wal::ControlFile;

use crate::export::placeholders;

/// How many items to read ahead of the network.
const QUEUE: usize = 32;

/// `origin` names all forks that have had a placeholder. The volume's lease is left running.
pub async fn import(pgdata: &Path, config: &ClientConfig, mut origin: ImportOrigin) -> Result<()> {
    let control_bytes = fs::read(pgdata.join("global/pg_control")).context("could not read pg_control")?;
    let control = ControlFile::parse(&control_bytes)?;
    let layout = Layout::new(pgdata, &control.facts());
    let cluster = stopped_cluster(&layout, &control, &control_bytes)?;
    let shared = remaining_placeholders(&layout, &BTreeMap::from_iter(origin.forks))?;
    origin.forks = Vec::from_iter(shared.clone());
    origin.coalesce().await?;
    let request = TakeRequest {
        owner: Owner {
            compute: ComputeId(Uuid::new_v4()),
            description: "a major upgrade".to_owned(),
        },
        last_held_epoch: 0,
        force: false,
        expected_system_identifier: None,
        files: OwnFiles::Cluster { import: None },
    };
    let Taken::Empty(empty) = take_volume(config, request, &|_| {}).await? else {
        bail!("the new volume is not empty");
    };
    let (sender, mut receiver) = tokio::sync::mpsc::channel(QUEUE);
    let source = Source {
        base: Base {
            id: Uuid::new_v4(),
            lsn: cluster.end,
        },
        facts: control.facts(),
        bytes: measure(&layout)?.bytes,
        items: futures::stream::poll_fn(move |context| receiver.poll_recv(context)),
    };
    tokio::task::spawn_blocking(move || {
        let mut send = |item| match item {
            ContentItem::RelationSize { fork, .. } | ContentItem::RelationPages { fork, .. }
                if shared.contains_key(&fork) =>
            {
                Ok(())
            }
            item => sender
                .blocking_send(Ok(item))
                .map_err(|_| Failure::new("the import has ended early")),
        };
        // The control file comes last, and no base is complete without it.
        if let Err(failure) = walk(&layout, &mut send).and_then(|()| cluster.for_each_item(&layout, send)) {
            drop(sender.blocking_send(Err(io::Error::other(failure.message))));
        }
    });
    import_base_from(config, *empty, Some(&origin), source, &|_| {}).await?;
    Ok(())
}

/// Returns those of the forks that `pg_upgrade` has taken over. It leaves out invalid indexes, for example.
fn remaining_placeholders(
    layout: &Layout,
    placed: &BTreeMap<RelFork, u32>,
) -> Result<BTreeMap<RelFork, u32>> {
    let (mut forks, mut remaining) = (Vec::new(), BTreeMap::new());
    for_each_fork(layout, |fork, blocks| {
        forks.push((fork, blocks));
        Ok(())
    })?;
    for (fork, blocks) in forks {
        let (path, mut first) = (layout.relation_file(fork, 0), Vec::new());
        File::open(&path)
            .and_then(|file| file.take(BLOCK_SIZE as u64).read_to_end(&mut first))
            .with_context(|| format!("could not read {}", path.display()))?;
        let Some(real_blocks) = placed.get(&fork) else {
            ensure!(
                !placeholders::is_placeholder(&first),
                "pg_upgrade has moved a relation to {fork}"
            );
            continue;
        };
        ensure!(
            blocks == 1 && first == placeholders::content(fork),
            "{fork} was changed during pg_upgrade"
        );
        remaining.insert(fork, *real_blocks);
    }
    Ok(remaining)
}

#[cfg(test)]
mod tests {
    use testkit::records::FACTS;
    use types::{ForkNumber, RelFileNode};

    use super::*;

    #[test]
    fn a_placeholder_must_arrive_unchanged_and_in_its_place_or_not_at_all() {
        let [kept, dropped, other] = [16384, 16385, 16386].map(|rel| RelFork {
            rel: RelFileNode {
                spc: 1663,
                db: 5,
                rel,
            },
            fork: ForkNumber::Main,
        });
        let check = |fork, content: &[u8]| {
            let directory = tempfile::tempdir().unwrap();
            for folder in ["global", "base/5", "pg_tblspc"] {
                fs::create_dir_all(directory.path().join(folder)).unwrap();
            }
            let layout = Layout::new(directory.path(), &FACTS);
            fs::write(layout.relation_file(fork, 0), content).unwrap();
            remaining_placeholders(&layout, &[(kept, 70), (dropped, 80)].into()).map_err(|it| it.to_string())
        };
        let placeholder = placeholders::content(kept);
        assert_eq!(check(kept, &placeholder), Ok([(kept, 70)].into()));
        assert!(check(other, &placeholder).unwrap_err().contains("moved"));
        for changed in [
            &placeholder.repeat(2)[..],
            &[0; BLOCK_SIZE],
            &[],
            &placeholders::content(dropped),
        ] {
            assert!(check(kept, changed).unwrap_err().contains("changed"));
        }
    }
}
