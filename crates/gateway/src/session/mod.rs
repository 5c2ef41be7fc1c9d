//! One client's connection: `frontend` reads its startup packet, `hold` repeats the attempts of `backend` until a server accepts it,
//! and `relay` copies the rest.

mod backend;
mod cancel;
mod frontend;
mod hold;
mod relay;
mod run;
mod shared;
mod stream;

pub use cancel::CancelKeys;
pub use run::run;
pub use shared::Gateway;
