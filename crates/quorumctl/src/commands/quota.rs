//! `quorumctl volume set`, and quotas as people type and read them.

use std::num::NonZeroU64;
use std::str::FromStr;

use anyhow::{Context, Result};
use api::Layout;
use clap::Args;
use client::{locate_volume, set_quota};
use input::Size;
use operations::text::quota;
use serde_json::json;

use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

/// The value of `--quota`: a number of bytes, or none.
#[derive(Clone, Copy, Debug)]
pub struct QuotaFlag(pub Option<NonZeroU64>);

impl FromStr for QuotaFlag {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<QuotaFlag, Self::Err> {
        match text.parse() {
            Ok(Size(bytes @ Layout::MIN_QUOTA_BYTES..=Layout::MAX_QUOTA_BYTES)) => {
                Ok(QuotaFlag(NonZeroU64::new(bytes)))
            }
            _ if text.trim().eq_ignore_ascii_case("none") => Ok(QuotaFlag(None)),
            _ => Err("expected a size of at least 1MB, such as 500GB, or none"),
        }
    }
}

#[derive(Args, Debug)]
pub struct SetFlags {
    /// Limit the total size of the volume's tables and indexes
    #[arg(long, value_name = "SIZE|none")]
    quota: QuotaFlag,
}

pub async fn run(invocation: &Invocation<'_>, flags: &SetFlags) -> Result<bool> {
    let mut config = invocation.config()?;
    let volume = locate_volume(&config).await?.volume;
    config.volume = Some(volume);
    set_quota(&config, flags.quota.0)
        .await
        .context("could not set the quota")?;
    let usage = locate_volume(&config).await?.quota();
    if invocation.json {
        print_json(&json!({
            "volume": volume,
            "quota_bytes": usage.map(|usage| usage.limit_bytes),
            "quota_used_bytes": usage.and_then(|usage| usage.used_bytes),
        }))?;
    } else {
        print_text(&format!("The quota of volume {volume} is {}.\n", quota(usage)))?;
    }
    Ok(true)
}
