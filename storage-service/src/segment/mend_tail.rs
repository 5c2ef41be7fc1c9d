//! Repair of a log that has lost its end, with records from the peers. The rules are in `quorum::segment::TailWitness`.

use std::error::Error;
use std::time::Duration;

use futures::future::join_all;
use proto::convert::{history_from_wire, uuid_to_wire};
use proto::v1;
use proto::v1::peer_client::PeerClient;
use proto::v1::segment_client::SegmentClient;
use quorum::catch_up::PullRange;
use quorum::segment::{SegmentMachine, TailWitness};
use tokio::task::block_in_place;
use tonic::transport::Channel;
use types::{Lsn, SegmentId, SegmentMember};

use super::Segment;
use super::catch_up::{MAX_MESSAGE_BYTES, peer_channel};
use crate::log::{AppendBatch, Appended, RecordRun};

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// How much log to fetch at a time, unless a record is longer.
const FETCH_BYTES: u64 = 8 << 20;

impl Segment {
    /// Stops the segment from voting until its log is mended, because that has once reached `reached`.
    pub fn lose_tail(&self, reached: Lsn) {
        tracing::error!(node = %self.settings.node, scl = %self.log.scl(), %reached, "the log has lost its end");
        self.state.lock().machine.lose_tail(reached);
    }

    /// Makes one attempt to mend a lost tail, if there is one.
    pub(super) async fn mend_tail(&self, peers: &[(SegmentMember, PeerClient<Channel>)]) {
        if !self.with_machine(SegmentMachine::wants_tail) {
            return;
        }
        let node = &self.settings.node;
        let answers = join_all(peers.iter().map(|(member, _)| self.ask_witness(member))).await;
        for ((member, client), witness) in peers.iter().zip(&answers) {
            if let Some(witness) = witness {
                let range = self.with_machine(|machine| machine.tail_from(witness));
                if let Err(error) = self.fetch_tail(member.segment, range, client).await {
                    tracing::debug!(%node, peer = %member.node, "no records for the end of the log: {error}");
                }
            }
        }
        let witnesses = Vec::from_iter(answers.into_iter().flatten());
        if self.state.lock().machine.regain_tail(&witnesses) {
            tracing::info!(%node, scl = %self.log.scl(), "mended the end of the log");
            if let Err(error) = block_in_place(|| self.log.set_tail_lost(false)) {
                tracing::warn!(%node, "the note of the lost tail could not be removed: {error}");
            }
            self.wake_all();
        }
    }

    /// Requests a peer's status. Unlike gossip, this opens a closed segment, and shows whether it is damaged.
    async fn ask_witness(&self, member: &SegmentMember) -> Option<TailWitness> {
        let channel = peer_channel(&member.address, self.settings.tls.as_ref())?;
        let mut client = SegmentClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let volume = uuid_to_wire(self.volume()?.0);
        let reply = tokio::time::timeout(STATUS_TIMEOUT, client.status(v1::StatusRequest { volume })).await;
        let mut statuses = reply.ok()?.ok()?.into_inner().segments.into_iter();
        let status = statuses.find(|status| status.segment == uuid_to_wire(member.segment.0))?;
        Some(TailWitness {
            segment: member.segment,
            is_intact: status.state() != v1::SegmentState::Damaged && !status.is_closed,
            scl: Lsn(status.scl),
            history: history_from_wire(status.history).ok()?,
        })
    }

    async fn fetch_tail(
        &self,
        peer: SegmentId,
        range: PullRange,
        client: &PeerClient<Channel>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let mut until = range.from;
        while until < range.until {
            until = range.until.min(until + FETCH_BYTES);
            let part = PullRange {
                from: self.log.scl(),
                until,
                history: range.history.clone(),
            };
            let runs = self.fetch(peer, part, client.clone()).await?;
            block_in_place(|| self.append_tail(runs))?;
        }
        Ok(())
    }

    /// Nothing else changes the log meanwhile, because a damaged segment refuses all requests.
    fn append_tail(&self, runs: Vec<RecordRun>) -> std::io::Result<()> {
        self.log.set_tail_lost(true)?;
        for RecordRun {
            epoch,
            previous_end,
            end,
            gaps,
            records,
        } in runs
        {
            let batch = AppendBatch {
                epoch,
                previous_end,
                end,
                gaps,
                records,
                vdl: Lsn::INVALID,
            };
            match self.log.append(batch) {
                Appended::Queued { .. } | Appended::Known => self.log.drain(),
                refused => {
                    return Err(std::io::Error::other(format!(
                        "the log does not take them: {refused:?}"
                    )));
                }
            };
        }
        Ok(())
    }
}
