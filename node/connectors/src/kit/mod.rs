//! What connectors share, so that all of them behave and report alike.

pub mod backoff; // how long to wait before the next try
pub mod clock; // the system clock
mod operation; // names of operations
mod path; // file names and I/O errors
mod pattern; // names with `*`
mod reference; // `${env:NAME}` and `${file:PATH}`
mod secret; // text that is never printed
mod settings; // reads a table of an export file into a struct
pub mod tls; // TLS clients
mod work; // owned tasks and blocking calls

pub use operation::operation_name;
pub use path::{explain_io, path_part};
pub use pattern::matches;
pub use reference::{is_reference, resolve};
pub use secret::Secret;
pub use settings::{check_bounds, explain, one_of, parse};
pub use work::{OwnedTask, blocking, compute, unfinished};
