//! The models that are searched. No exhaustive one can have everything, so each goes far in another direction.

use crate::protocol::Protocol;

pub const EXHAUSTIVE: &[Protocol] = &[
    members(3).epochs(3).records(2),
    members(3).epochs(2).records(2).crashes().wipes(1).storage(),
    members(3).epochs(2).records(1).changes(2).spares(1),
    members(3).epochs(1).records(1).changes(2).spares(1).storage(),
    members(6).epochs(2).records(2).crashes().wipes(2),
    members(6).epochs(1).records(1).changes(2).spares(1),
    members(6).epochs(2).records(0).changes(2).spares(1),
];

/// Searched only at full length.
pub const EXHAUSTIVE_LARGE: &[Protocol] = &[
    members(3).epochs(3).records(0).changes(2).spares(1),
    members(3).epochs(2).records(1).changes(3).spares(1),
    members(3).epochs(1).records(1).changes(2).spares(2).storage(),
    members(6).epochs(3).records(1),
    members(6).epochs(2).records(1).changes(1).spares(1),
];

pub const MANY_TAKEOVERS: Protocol = members(3).epochs(4).records(4).crashes().wipes(1);
pub const MANY_CHANGES: Protocol = MANY_TAKEOVERS.changes(6).spares(3);
pub const WITH_STORAGE: Protocol = MANY_CHANGES.storage();

pub const SAMPLED: &[Protocol] = &[
    MANY_TAKEOVERS,
    MANY_CHANGES,
    WITH_STORAGE,
    Protocol {
        members: 6,
        wipes: 2,
        ..WITH_STORAGE
    },
];

const fn members(members: usize) -> Protocol {
    Protocol {
        members,
        epochs: 1,
        records: 0,
        changes: 0,
        spares: 0,
        wipes: 0,
        has_crashes: false,
        has_storage: false,
        without: None,
    }
}

impl Protocol {
    const fn epochs(self, epochs: u8) -> Protocol {
        Protocol { epochs, ..self }
    }

    const fn records(self, records: u8) -> Protocol {
        Protocol { records, ..self }
    }

    const fn changes(self, changes: u8) -> Protocol {
        Protocol { changes, ..self }
    }

    const fn spares(self, spares: usize) -> Protocol {
        Protocol { spares, ..self }
    }

    const fn wipes(self, wipes: u8) -> Protocol {
        Protocol { wipes, ..self }
    }

    const fn crashes(self) -> Protocol {
        Protocol {
            has_crashes: true,
            ..self
        }
    }

    const fn storage(self) -> Protocol {
        Protocol {
            has_storage: true,
            ..self
        }
    }
}
