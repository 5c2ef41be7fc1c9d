//! The writer's side: taking a volume.
//!
//! ```text
//!  Promise ──▶ all          four grant   choose the log           four start
//!  (epoch e)          ─────────────────▶ (or: import)  Start ──▶ all ─────────▶ held
//!     ▲                                                           │
//!     └───────────── a higher epoch was seen: ask above it ◀──────┘
//! ```

mod attachment;
mod choose;
mod fenced;
pub mod heal;
pub mod rebuild;
mod shorten;
mod takeover;
mod witnesses;

pub use attachment::Attachment;
pub use choose::{ChooseError, ChosenLog, choose_log};
pub use fenced::Fenced;
pub use shorten::{HistoryNeed, RECENT_EPOCHS, shorten_history};
pub use takeover::{Attempt, Obstacle, Takeover, Verdict};
pub use witnesses::{Tenure, Testimony, number_to_pass, tenure};
