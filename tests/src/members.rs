//! The members of a volume while it heals.

use std::time::Duration;

use client::{ClientConfig, PageReader, PageRequest, observe_volume};
use deployment::{Server, ShutdownMode};
use types::{ForkNumber, Membership, SegmentId};

use crate::cluster::Cluster;
use crate::{sql, wait_for};

const PATIENCE: Duration = Duration::from_secs(120);
const BLOCKS_PER_REQUEST: usize = 64;

/// Returns the membership under which the writer counts.
///
/// # Panics
/// If it has never attached.
pub fn membership(writer: &Server) -> Membership {
    let attachment = pgdata::load_attachment(&writer.pgdata).expect("read attach.json");
    attachment.expect("the server is attached").membership
}

/// Returns the member on a node, if there is one.
pub fn member_on(cluster: &Cluster, node: usize) -> Option<SegmentId> {
    let membership = membership(&cluster.server);
    let mut members = membership.all_members();
    let member = members.find(|member| member.node.0 == cluster.nodes[node].name)?;
    Some(member.segment)
}

/// Waits until the members in `gone` have been replaced, six members vote, and all have their pages. The database needs the
/// extension.
///
/// # Panics
/// If this takes more than two minutes.
pub fn wait_until_healed(writer: &Server, gone: &[SegmentId]) {
    let query = "SELECT string_agg(segment, ' ') FROM quorum.segments \
                 WHERE state = 'streaming' AND NOT EXISTS (SELECT FROM quorum.healing)";
    let mut client = sql::connect(&writer.uri());
    wait_for("the volume has healed", PATIENCE, || {
        let well = sql::value(&mut client, &format!("SELECT coalesce(({query}), '')"));
        let members = 6.max(3 * membership(writer).share_count.get() as usize);
        well.split(' ').count() == members && gone.iter().all(|segment| !well.contains(&segment.to_string()))
    });
}

/// Stops the server of a plain cluster, reads every page from each member alone, and compares them. Returns their number.
///
/// # Panics
/// If a member lacks a page or has another one.
#[tokio::main(flavor = "current_thread")]
pub async fn stop_and_compare_pages(cluster: &Cluster) -> usize {
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let config = ClientConfig::parse(&cluster.addresses().join(",")).expect("valid addresses");
    let volume = observe_volume(&config).await.expect("find the volume");
    let reader = PageReader::new(volume.clone(), &config.transport).expect("valid addresses");
    let members = &volume.membership.members;
    let alone = members
        .iter()
        .map(|member| reader.with_members(&Membership::first(vec![member.clone()])));
    let readers: Vec<PageReader> = alone.collect::<Result<_, _>>().expect("valid addresses");
    let mut forks = Vec::new();
    let layout = pgdata::Layout::new(&cluster.server.pgdata, &volume.facts);
    pgdata::for_each_fork(&layout, |fork, blocks| {
        // A local free space map can be longer than the logged one.
        forks.extend((fork.fork != ForkNumber::FreeSpaceMap).then(|| (fork, Vec::from_iter(0..blocks))));
        Ok(())
    })
    .expect("list the relations");
    for (fork, blocks) in &forks {
        for blocks in blocks.chunks(BLOCKS_PER_REQUEST) {
            let request = PageRequest {
                fork: *fork,
                blocks,
                lsn: volume.vdl,
                not_modified_since: volume.vdl,
                patience: PATIENCE,
            };
            let mut first = None;
            for (member, reader) in members.iter().zip(&readers) {
                let pages = reader.get_pages(request).await.expect("read pages").pages;
                let expected = first.get_or_insert_with(|| pages.clone());
                assert!(
                    *expected == pages,
                    "{} has other pages of {fork}: {blocks:?}",
                    member.node
                );
            }
        }
    }
    forks.iter().map(|(_, blocks)| blocks.len()).sum()
}
