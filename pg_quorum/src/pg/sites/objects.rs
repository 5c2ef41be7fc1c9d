//! The objects that a statement creates, changes or drops, as `object_access_hook` reports them (objectaccess.h 15.18).

use std::ptr::null_mut;

use pgrx::pg_sys::{self, ObjectAccessType, Oid};

use super::backend::in_scratch_memory;
use crate::pg::session::nodes::{list_cells, text};

const RELATIONS: u32 = 1259;
const DEFAULTS: u32 = 2604;
/// These are reported with the OID of their relation: pg_attrdef, pg_index and pg_inherits.
const PARTS_OF_RELATIONS: [u32; 3] = [DEFAULTS, 2610, 2611];
/// The catalogs whose objects can be temporary, and whose identities begin with their schema: pg_class, pg_type, pg_proc,
/// pg_constraint, pg_conversion, pg_namespace, pg_operator, pg_rewrite, pg_trigger, pg_policy, pg_statistic_ext and pg_collation.
const IN_SCHEMAS: [u32; 12] = [
    RELATIONS, 1247, 1255, 2606, 2607, 2615, 2617, 2618, 2620, 3256, 3381, 3456,
];

#[derive(Default, Debug)]
pub struct Touched {
    /// Catalogs and objects. A new object is not visible when it is reported, so these are looked up later.
    changed: Vec<(u32, Oid)>,
    created: Vec<Oid>,
    dropped: Lifetimes,
    has_truncated: bool,
}

/// The kinds of objects in a set.
#[derive(Clone, Copy, Default, Debug)]
pub struct Lifetimes {
    pub has_temporary: bool,
    pub has_permanent: bool,
}

impl Lifetimes {
    fn add(&mut self, is_temporary: Option<bool>) {
        self.has_temporary |= is_temporary == Some(true);
        self.has_permanent |= is_temporary == Some(false);
    }
}

/// Returns whether an object that is about to be dropped is temporary. That cannot be looked up later.
pub fn is_dropping_temporary(access: ObjectAccessType::Type, catalog: Oid, object: Oid) -> Option<bool> {
    let is_dropped = access == ObjectAccessType::OAT_DROP && catalog.to_u32() != DEFAULTS;
    is_dropped
        .then(|| is_temporary(catalog.to_u32(), object))
        .flatten()
}

impl Touched {
    /// Takes the arguments of the hook, and the result of [`is_dropping_temporary`]. Does not call PostgreSQL.
    pub fn note(
        &mut self,
        access: ObjectAccessType::Type,
        (catalog, object, column): (Oid, Oid, i32),
        is_temporary: Option<bool>,
    ) {
        let catalog = catalog.to_u32();
        match access {
            ObjectAccessType::OAT_DROP => self.dropped.add(is_temporary),
            _ if PARTS_OF_RELATIONS.contains(&catalog) => self.changed.push((RELATIONS, object)),
            _ => self.changed.push((catalog, object)),
        }
        if (access, catalog, column) == (ObjectAccessType::OAT_POST_CREATE, RELATIONS, 0) {
            self.created.push(object);
        }
        self.has_truncated |= access == ObjectAccessType::OAT_TRUNCATE;
    }

    /// Call this when the statement's changes are visible.
    pub fn lifetimes(&self) -> Lifetimes {
        let mut lifetimes = self.dropped;
        self.changed
            .iter()
            .for_each(|(catalog, object)| lifetimes.add(is_temporary(*catalog, *object)));
        lifetimes
    }

    pub fn has_truncated(&self) -> bool {
        self.has_truncated
    }

    /// Returns the relations that were created or changed.
    pub fn relations(&self) -> Vec<Oid> {
        let relations = self.changed.iter().filter(|(catalog, _)| *catalog == RELATIONS);
        relations.map(|(_, object)| *object).collect()
    }

    pub fn created_relations(&self) -> &[Oid] {
        &self.created
    }
}

/// Returns this session's temporary schema, if it has one.
pub fn temporary_schema() -> Option<Oid> {
    let (mut schema, mut toast) = (Oid::INVALID, Oid::INVALID);
    // SAFETY: copies two variables of this process.
    unsafe { pg_sys::GetTempNamespaceState(&raw mut schema, &raw mut toast) };
    (schema != Oid::INVALID).then_some(schema)
}

/// Returns `None` if the object is gone.
fn is_temporary(catalog: u32, object: Oid) -> Option<bool> {
    if !IN_SCHEMAS.contains(&catalog) {
        return Some(false);
    }
    let address = pg_sys::ObjectAddress {
        classId: catalog.into(),
        objectId: object,
        objectSubId: 0,
    };
    let (mut names, mut arguments) = (null_mut(), null_mut());
    // SAFETY: catalog lookups in a transaction. The names are C strings.
    let schema = in_scratch_memory(|| unsafe {
        let identity =
            pg_sys::getObjectIdentityParts(&raw const address, &raw mut names, &raw mut arguments, true);
        list_cells(names)
            .next()
            .filter(|_| !identity.is_null())
            .map(|name| text(name.cast()))
    })?;
    // Users cannot create schemas whose names begin with "pg_".
    Some(schema.starts_with("pg_temp") || schema.starts_with("pg_toast_temp"))
}
