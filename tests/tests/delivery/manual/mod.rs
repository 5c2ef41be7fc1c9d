//! The commands and links of the README and the manual. The suite `interface` checks the generated reference.

mod commands;
mod links;
