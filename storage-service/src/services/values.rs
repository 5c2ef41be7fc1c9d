//! `Values`: the volume's configuration, statistics and database record.

use std::sync::Arc;

use proto::v1::values_server::Values;
use proto::{WireError, v1};
use quorum::RequestContext;
use quorum::values::{DatabaseRecord, SavedValue, ValueKey, ValueName};
use tonic::{Request, Response, Status};

use super::segment::blocking;
use crate::access::{Grant, ONLY_SERVING, Right};
use crate::node::Segments;

/// The `Values` gRPC service.
pub(crate) struct ValuesService(pub Arc<Segments>);

fn parse_name(name: &str) -> Result<ValueKey, Status> {
    ValueKey::parse(name).ok_or_else(|| Status::unimplemented("this node keeps no value of that name"))
}

#[tonic::async_trait]
impl Values for ValuesService {
    async fn load_value(
        &self,
        request: Request<v1::LoadValueRequest>,
    ) -> Result<Response<v1::LoadValueReply>, Status> {
        let grant = Grant::of(&request)?;
        let v1::LoadValueRequest { context, name, known } = request.into_inner();
        let context = RequestContext::try_from(context.ok_or(WireError::Missing("the context"))?)?;
        grant.may(Right::Read, context.volume)?;
        let (name, known) = (parse_name(&name)?, known.unwrap_or_default().into());
        let mut reply = v1::LoadValueReply::default();
        match self.0.find(&context).await {
            Ok(open) => {
                match blocking(&open.segment, move |segment| segment.load_value(name, known)).await? {
                    Ok(saved) => reply.saved = Some(saved.into()),
                    Err(refused) => reply.refused = Some((*refused).into()),
                }
            }
            Err(error) => reply.refused = Some(error.into_refusal()?),
        }
        Ok(Response::new(reply))
    }

    async fn save_value(
        &self,
        request: Request<v1::SaveValueRequest>,
    ) -> Result<Response<v1::SaveValueReply>, Status> {
        let grant = Grant::of(&request)?;
        let v1::SaveValueRequest { context, name, saved } = request.into_inner();
        let context = RequestContext::try_from(context.ok_or(WireError::Missing("the context"))?)?;
        grant.may(Right::Write, context.volume)?;
        let name = parse_name(&name)?;
        let mut saved = SavedValue::from(saved.ok_or(WireError::Missing("the value"))?);
        if !name.permits(&saved, context.epoch.number) {
            return Err(Status::invalid_argument(
                "the value is too large, or of a later epoch",
            ));
        }
        // A writer that heals passes these on. It is only told when the segment has copied them from its peers.
        if !name.needs_epoch() && grant.is_supervised() {
            let found = self.0.find(&context).await;
            if found.is_ok_and(|open| open.segment.value_file(name).version() < Some(saved.version)) {
                return Err(Status::permission_denied(ONLY_SERVING));
            }
            saved = SavedValue::default();
        }
        let record = (name == ValueName::Database.into())
            .then(|| DatabaseRecord::of(&saved))
            .flatten();
        let refused = match self.0.find(&context).await {
            Ok(open) => blocking(&open.segment, move |segment| {
                segment.save_value(&context, name, &saved)
            })
            .await?
            .err()
            .map(|refused| (*refused).into()),
            Err(error) => Some(error.into_refusal()?),
        };
        if let (Some(record), None) = (record, &refused) {
            grant.note_record(context.volume, &record);
        }
        Ok(Response::new(v1::SaveValueReply { refused }))
    }
}
