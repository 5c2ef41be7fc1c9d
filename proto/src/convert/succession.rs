//! Conversions for `succession.proto`.

use std::time::Duration;

use quorum::RequestContext;
use quorum::follow::KnownRole;
use quorum::succession::{
    Announcement, Claim, Listing, MAX_HOST_BYTES, MAX_NAME_BYTES, Outlook, ServerDetails, ServerReport,
    ServerSetup, ServerState,
};
use types::{ComputeId, Lsn, VolumeId};

use super::{WireError, optional_epoch, uuid_from_wire, uuid_to_wire};
use crate::v1;

/// Rounds up, so that a lease that still runs is not reported as over.
pub(super) fn microseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX)
}

pub(super) fn limited(text: String, most_bytes: usize, what: &'static str) -> Result<String, WireError> {
    if text.len() > most_bytes {
        let value = text.len() as u64;
        return Err(WireError::OutOfRange { what, value });
    }
    Ok(text)
}

impl From<ServerDetails> for v1::ServerDetails {
    fn from(details: ServerDetails) -> v1::ServerDetails {
        v1::ServerDetails {
            limits: details.setup.limits.to_vec(),
            max_replication_slots: details.setup.max_replication_slots,
            slots: details.setup.slots,
            logical_slots: details.setup.logical_slots,
            has_logical_wal: details.setup.has_logical_wal,
            can_follow: details.setup.can_follow,
            is_read_only: details.setup.is_read_only,
            has_ssl: details.setup.has_ssl,
            release: details.release,
            waiting_reason: details.waiting_reason,
            is_compared: details.is_compared,
            obstacles: details.obstacles,
            warnings: details.warnings,
            setting_differences: details.setting_differences,
        }
    }
}

impl TryFrom<v1::ServerDetails> for ServerDetails {
    type Error = WireError;
    fn try_from(wire: v1::ServerDetails) -> Result<ServerDetails, WireError> {
        let setup = ServerSetup {
            limits: *wire
                .limits
                .first_chunk()
                .ok_or(WireError::Missing("a server's limits"))?,
            max_replication_slots: wire.max_replication_slots,
            slots: wire.slots,
            logical_slots: wire.logical_slots,
            has_logical_wal: wire.has_logical_wal,
            can_follow: wire.can_follow,
            is_read_only: wire.is_read_only,
            has_ssl: wire.has_ssl,
        };
        let details = ServerDetails {
            setup,
            release: wire.release,
            waiting_reason: wire.waiting_reason,
            is_compared: wire.is_compared,
            obstacles: wire.obstacles,
            warnings: wire.warnings,
            setting_differences: wire.setting_differences,
        };
        Ok(details.bounded())
    }
}

impl From<ServerReport> for v1::ServerReport {
    fn from(report: ServerReport) -> v1::ServerReport {
        let state = match report.state {
            ServerState::Writer => v1::ServerState::Writer,
            ServerState::Starting => v1::ServerState::Starting,
            ServerState::Streaming => v1::ServerState::Streaming,
            ServerState::Waiting => v1::ServerState::Waiting,
            ServerState::Paused => v1::ServerState::Paused,
        };
        let claim = match report.claim {
            None => v1::Claim::None,
            Some(Claim::Unplanned) => v1::Claim::Unplanned,
            Some(Claim::Planned) => v1::Claim::Planned,
        };
        v1::ServerReport {
            compute: uuid_to_wire(report.compute.0),
            name: report.name,
            host: report.host,
            port: report.port.into(),
            version: report.version,
            state: state.into(),
            epoch: report.epoch,
            read_point: report.read_point.0,
            lag_bytes: report.lag_bytes,
            lag_us: microseconds(report.lag),
            holds: report.holds,
            priority: report.priority,
            claim: claim.into(),
            details: report.details.map(Into::into),
        }
    }
}

impl TryFrom<v1::ServerReport> for ServerReport {
    type Error = WireError;
    fn try_from(wire: v1::ServerReport) -> Result<ServerReport, WireError> {
        let state = match wire.state() {
            v1::ServerState::Unspecified => return Err(WireError::Missing("a server's state")),
            v1::ServerState::Writer => ServerState::Writer,
            v1::ServerState::Starting => ServerState::Starting,
            v1::ServerState::Streaming => ServerState::Streaming,
            v1::ServerState::Waiting => ServerState::Waiting,
            v1::ServerState::Paused => ServerState::Paused,
        };
        let claim = match wire.claim() {
            v1::Claim::None => None,
            v1::Claim::Unplanned => Some(Claim::Unplanned),
            v1::Claim::Planned => Some(Claim::Planned),
        };
        let host = wire
            .host
            .map(|host| limited(host, MAX_HOST_BYTES, "the length of a host name"));
        Ok(ServerReport {
            compute: ComputeId(uuid_from_wire(&wire.compute, "a server")?),
            name: limited(wire.name, MAX_NAME_BYTES, "the length of a server's name")?,
            host: host.transpose()?,
            port: u16::try_from(wire.port).map_err(|_| WireError::OutOfRange {
                what: "port",
                value: wire.port.into(),
            })?,
            state,
            version: wire.version,
            epoch: wire.epoch,
            read_point: Lsn(wire.read_point),
            lag_bytes: wire.lag_bytes,
            lag: Duration::from_micros(wire.lag_us),
            holds: wire.holds,
            priority: wire.priority,
            claim,
            details: wire.details.map(TryInto::try_into).transpose()?,
        })
    }
}

impl From<(RequestContext, Announcement)> for v1::AnnounceRequest {
    fn from((context, announcement): (RequestContext, Announcement)) -> v1::AnnounceRequest {
        v1::AnnounceRequest {
            context: Some(context.into()),
            report: Some(announcement.report.into()),
            lease_us: microseconds(announcement.lease),
        }
    }
}

impl TryFrom<v1::AnnounceRequest> for (RequestContext, Announcement) {
    type Error = WireError;
    fn try_from(wire: v1::AnnounceRequest) -> Result<(RequestContext, Announcement), WireError> {
        let context = wire.context.ok_or(WireError::Missing("the context"))?;
        let announcement = Announcement {
            report: wire.report.ok_or(WireError::Missing("the report"))?.try_into()?,
            lease: Duration::from_micros(wire.lease_us),
        };
        Ok((context.try_into()?, announcement))
    }
}

impl From<Outlook> for v1::OutlookReply {
    fn from(outlook: Outlook) -> v1::OutlookReply {
        let listing = |listing: Listing| v1::outlook_reply::Listing {
            report: Some(listing.report.into()),
            age_us: microseconds(listing.age),
        };
        v1::OutlookReply {
            promised: outlook.promised.is_some().then(|| outlook.promised.into()),
            lease_remaining_us: microseconds(outlook.lease_remaining),
            is_owner_stopped: outlook.is_owner_stopped,
            vdl: outlook.vdl.0,
            servers: outlook.servers.into_iter().map(listing).collect(),
            successor: outlook.successor.map(|successor| uuid_to_wire(successor.0)),
            refused: None,
            membership_stamp: Some(outlook.role.rank.0)
                .filter(|stamp| stamp.is_some())
                .map(Into::into),
            membership_version: outlook.role.rank.1,
            source: outlook.role.source.map(|source| uuid_to_wire(source.0)),
            followers: outlook.followers.into_iter().map(Into::into).collect(),
        }
    }
}

/// The caller checks `refused` first.
impl TryFrom<v1::OutlookReply> for Outlook {
    type Error = WireError;
    fn try_from(wire: v1::OutlookReply) -> Result<Outlook, WireError> {
        let listing = |wire: v1::outlook_reply::Listing| {
            Ok(Listing {
                report: wire
                    .report
                    .ok_or(WireError::Missing("a server's report"))?
                    .try_into()?,
                age: Duration::from_micros(wire.age_us),
            })
        };
        let successor = wire.successor.map(|uuid| uuid_from_wire(&uuid, "the successor"));
        let source = wire.source.map(|uuid| uuid_from_wire(&uuid, "the source"));
        Ok(Outlook {
            role: KnownRole {
                rank: (optional_epoch(wire.membership_stamp)?, wire.membership_version),
                source: source.transpose()?.map(VolumeId),
            },
            followers: wire
                .followers
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
            promised: optional_epoch(wire.promised)?,
            lease_remaining: Duration::from_micros(wire.lease_remaining_us),
            is_owner_stopped: wire.is_owner_stopped,
            vdl: Lsn(wire.vdl),
            servers: wire
                .servers
                .into_iter()
                .map(listing)
                .collect::<Result<_, WireError>>()?,
            successor: successor.transpose()?.map(ComputeId),
        })
    }
}
