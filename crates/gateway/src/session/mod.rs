//! One client's connection: `frontend` reads its startup packet, `hold` repeats the attempts of `backend` until a server accepts it,
//! and `relay` copies the rest.

mod backend;
pub mod cancel;
pub mod ending;
pub mod frontend;
pub mod hold;
mod pool_login;
pub mod relay;
mod run;
mod shared;
pub mod stream;

pub use backend::Purpose;
pub use cancel::CancelKeys;
pub use run::{close, converse, departure, refuse, run};
pub use shared::Gateway;
