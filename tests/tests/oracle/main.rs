//! Redo against PostgreSQL's own pages. It is a separate program because it needs optimization.

mod redo;
