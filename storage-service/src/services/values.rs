//! `Values`: the volume's configuration, statistics and database record.

use std::sync::Arc;

use proto::v1::values_server::Values;
use proto::{WireError, v1};
use quorum::RequestContext;
use quorum::values::{SavedValue, ValueKey};
use tonic::{Request, Response, Status};

use super::segment::blocking;
use crate::access::{Grant, Right};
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
        let saved = SavedValue::from(saved.ok_or(WireError::Missing("the value"))?);
        if !name.permits(&saved, context.epoch.number) {
            return Err(Status::invalid_argument(
                "the value is too large, or of a later epoch",
            ));
        }
        let refused = match self.0.find(&context).await {
            Ok(open) => blocking(&open.segment, move |segment| {
                segment.save_value(&context, name, &saved)
            })
            .await?
            .err()
            .map(|refused| (*refused).into()),
            Err(error) => Some(error.into_refusal()?),
        };
        Ok(Response::new(v1::SaveValueReply { refused }))
    }
}
