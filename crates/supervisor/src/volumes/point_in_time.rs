//! Makes a volume with another one's content at an earlier time.

use api::Problem;
use jiff::Timestamp;
use operations::Context;
use operations::past_copy::PastCopy;
use types::{VolumeId, VolumeName};

use super::Volumes;

const MAX_TIME_BYTES: usize = 100;

/// Returns a moment of the past as RFC 3339, so that "10 minutes ago" is read only once.
pub fn resolve_time(text: &str) -> Result<String, Problem> {
    if text.len() > MAX_TIME_BYTES {
        return Err(Problem::invalid(format!(
            "invalid time: expected at most {MAX_TIME_BYTES} bytes"
        )));
    }
    let now = Timestamp::now().as_microsecond();
    let invalid = |why| Problem::invalid(format!("invalid time {text:?}: {why}"));
    match input::parse_time(text, now).map_err(invalid)? {
        ..0 => Err(invalid("it is before 1970")),
        time if time > now => Err(invalid("it is in the future")),
        time => Ok(Timestamp::from_microsecond(time)
            .map_err(Problem::invalid)?
            .to_string()),
    }
}

impl Volumes {
    pub(super) async fn make_past(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        original: VolumeId,
        time: &str,
    ) -> Result<(), Problem> {
        let token = self.config(Some(volume))?.transport.token;
        let past = PastCopy {
            time: time.parse().map_err(Problem::invalid)?,
            name: name.clone(),
            new_volume: token.is_none().then_some(volume.0),
            token: token.map(|token| token.path().to_owned()),
            archive: self.archive(),
        };
        let make = async move |context: Context<'_>| past.make(context).await;
        self.operate(Some(original), make).await
    }
}
