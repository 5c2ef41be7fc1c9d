//! What a DDL statement has done, and whether its text would do the same at another site.

use pgrx::pg_sys::{self, Oid};

use crate::pg::session::nodes::text;
use crate::pg::sites::backend::run_as_superuser;
use crate::pg::sites::objects::{self, Touched};
use crate::pg::sites::refuse;
use crate::pg::sites::statements::{Forecast, mentions};

/// They return the same at all sites, because a statement's start times travel with it.
const CLOCKS: [u32; 3] = [
    pg_sys::F_NOW,
    pg_sys::F_TRANSACTION_TIMESTAMP,
    pg_sys::F_STATEMENT_TIMESTAMP,
];
/// The system columns and the casts whose values differ between sites, though no function computes them.
const LOCAL_VALUES: &str = "cmax cmin ctid tableoid xmax xmin regclass regcollation regconfig regdictionary regnamespace regoper \
    regoperator regproc regprocedure regrole regtype";

#[derive(Default)]
pub struct Effects {
    forecast: Forecast,
    pub touched: Touched,
    /// Functions that the statement has prepared to call.
    stable_function: Option<Oid>,
    volatile_function: Option<Oid>,
}

fn oid_array(oids: &[Oid]) -> String {
    let numbers = Vec::from_iter(oids.iter().map(|oid| oid.to_u32().to_string()));
    format!("'{{{}}}'::oid[]", numbers.join(","))
}

fn sequences_among(relations: &[Oid]) -> Vec<Oid> {
    // SAFETY: a catalog lookup in a transaction.
    let is_sequence = |id: &Oid| unsafe { pg_sys::get_rel_relkind(*id) } as u8 == pg_sys::RELKIND_SEQUENCE;
    relations.iter().copied().filter(is_sequence).collect()
}

/// Calls a function of the schema `quorum_sites` that takes an OID.
fn call(function: &str, argument: Oid) -> Vec<Vec<u8>> {
    run_as_superuser(&format!(
        "SELECT quorum_sites.{function}('{}'::oid)",
        argument.to_u32()
    ))
}

impl Effects {
    pub fn of(forecast: Forecast) -> Effects {
        Effects {
            forecast,
            ..Effects::default()
        }
    }

    /// Notes a function that is not immutable.
    pub fn note_function(&mut self, function: Oid, is_volatile: bool) {
        if is_volatile {
            self.volatile_function = Some(function);
        } else if !CLOCKS.contains(&function.to_u32()) {
            self.stable_function = Some(function);
        }
    }

    /// Returns false if the statement has changed only temporary objects, and refuses it if that is not clear. `has_fence` is false
    /// if it was expected to.
    pub fn is_for_all_sites(&self, source: &[u8], has_fence: bool) -> bool {
        let schema = objects::temporary_schema();
        if schema.is_some() || !has_fence {
            let lifetimes = self.touched.lifetimes();
            if lifetimes.has_temporary || !has_fence {
                if lifetimes.has_permanent || self.forecast.is_permanent {
                    refuse("DDL on both temporary and permanent objects");
                }
                return false;
            }
        }
        // Statements such as GRANT report no object, and none reports what it has only read.
        let contains = |part: &[u8]| {
            source
                .windows(part.len())
                .any(|found| found.eq_ignore_ascii_case(part))
        };
        let is_named = |schema| {
            contains(b"pg_temp.")
                || call("site_names_in", schema)
                    .iter()
                    .any(|name| mentions(source, name))
        };
        if contains(b"pg_temp_") || schema.is_some_and(is_named) {
            refuse("this DDL while it mentions a temporary object of the session");
        }
        true
    }

    /// Refuses relations that sites cannot share, and values that another site would compute differently.
    pub fn check(&self, source: &[u8]) {
        let mut relations = self.touched.relations();
        relations.extend(self.forecast.altered_table);
        let query = format!(
            "SELECT problem FROM quorum_sites.site_problems({}) WHERE prevents_sites",
            oid_array(&relations)
        );
        if !relations.is_empty()
            && let Some(problem) = run_as_superuser(&query).first()
        {
            refuse(&String::from_utf8_lossy(problem));
        }
        // A stable default is computed once even without rows, and might fail at another site.
        let is_harmless = || {
            !(self.forecast.adds_column && self.stable_function.is_some())
                && self
                    .forecast
                    .altered_table
                    .is_some_and(|table| call("site_is_empty", table) == [b"t"])
        };
        if let Some(input) = self.mutable_input(source)
            && !is_harmless()
        {
            refuse(&format!(
                "DDL that computes values with {input}, which is not immutable"
            ));
        }
    }

    /// Names something that the statement has used, and that may differ between sites.
    fn mutable_input(&self, source: &[u8]) -> Option<String> {
        let forecast = self.forecast;
        if let Some(function) = self.stable_function.or(self.volatile_function)
            && !forecast.builds_index
        {
            // SAFETY: a catalog lookup in a transaction.
            return Some(unsafe { text(pg_sys::get_func_name(function)) });
        }
        if forecast.adds_column && !sequences_among(self.touched.created_relations()).is_empty() {
            return Some("a sequence".to_owned());
        }
        // SET EXPRESSION exists since 17.
        let computes_values =
            forecast.computes_values || forecast.altered_table.is_some() && mentions(source, b"expression");
        let is_used = |word: &&str| computes_values && mentions(source, word.as_bytes());
        LOCAL_VALUES.split(' ').find(is_used).map(str::to_owned)
    }

    /// Gives this site its own numbers of the sequences that the statement has created or restarted.
    pub fn align_sequences(&self) {
        let changed = match sequences_among(&self.touched.relations()) {
            // TRUNCATE does not report the sequences that it restarts.
            _ if self.touched.has_truncated() => "NULL::oid[]".to_owned(),
            changed if changed.is_empty() => return,
            changed => oid_array(&changed),
        };
        let created = oid_array(&sequences_among(self.touched.created_relations()));
        run_as_superuser(&format!(
            "SELECT quorum_sites.site_align_sequences({changed}, {created}, false)"
        ));
    }
}
