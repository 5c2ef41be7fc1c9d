//! One address for the writers and readers of all databases.
