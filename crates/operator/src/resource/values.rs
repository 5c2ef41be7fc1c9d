//! Quantities, durations and lists, with the rules by which the API server checks them.
//!
//! The rules repeat the limits of [`api::Policy`], so that `kubectl apply` reports a mistake. The types accept any text, because
//! one resource that cannot be decoded would fail the list of all.

use api::{Activity, Layout, Problem};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::PgMajor;

const BINARY_UNITS: [(&str, u64); 4] = [("Ti", 1 << 40), ("Gi", 1 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10)];
const DECIMAL_UNITS: [(&str, u64); 4] = [
    ("T", 1_000_000_000_000),
    ("G", 1_000_000_000),
    ("M", 1_000_000),
    ("k", 1000),
];
const TIME_UNITS: [(&str, u64); 4] = [("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];
const NEVER: &str = "never";
const NONE: &str = "none";
const PERIOD_RULE: &str = "self.matches('^([0-9]{1,11}(ms|s|m|h))+$') && duration(self) <= duration('8760h')";

/// Such as `2`, `"0.5"` or `500m`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Cores(IntOrString);

/// Such as `512Mi`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Memory(String);

/// Such as `500Gi`, or `none`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Quota(String);

/// Such as `1h30m`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Period(String);

fn parse_number(text: &str) -> Result<f64, Problem> {
    text.parse()
        .map_err(|_| Problem::invalid(format!("invalid quantity {text:?}")))
}

/// Uses the first unit that divides the number.
fn with_unit(number: u64, units: &[(&str, u64)]) -> String {
    match units.iter().find(|(_, size)| number.is_multiple_of(*size)) {
        Some((unit, size)) => format!("{}{unit}", number / size),
        None => number.to_string(),
    }
}

impl Cores {
    pub fn number(&self) -> Result<f64, Problem> {
        match &self.0 {
            IntOrString::Int(cores) => Ok(f64::from(*cores)),
            IntOrString::String(text) => match text.strip_suffix('m') {
                Some(millicores) => Ok(parse_number(millicores)? / 1000.0),
                None => parse_number(text),
            },
        }
    }
}

impl From<f64> for Cores {
    fn from(cores: f64) -> Cores {
        Cores(IntOrString::String(cores.to_string()))
    }
}

impl Memory {
    pub fn bytes(&self) -> Result<u64, Problem> {
        let mut units = BINARY_UNITS.into_iter().chain(DECIMAL_UNITS);
        let split = units.find_map(|(unit, size)| Some((self.0.strip_suffix(unit)?, size)));
        let (number, size) = split.unwrap_or((&self.0, 1));
        Ok((parse_number(number)? * size as f64).round() as u64)
    }
}

impl From<u64> for Memory {
    fn from(bytes: u64) -> Memory {
        Memory(with_unit(bytes, &BINARY_UNITS))
    }
}

impl Quota {
    /// Returns 0 for none, as the API does.
    pub fn bytes(&self) -> Result<u64, Problem> {
        if self.0 == NONE {
            return Ok(0);
        }
        match Memory(self.0.clone()).bytes()? {
            bytes @ Layout::MIN_QUOTA_BYTES..=Layout::MAX_QUOTA_BYTES => Ok(bytes),
            _ => Err(Problem::invalid("invalid quota: expected at least 1Mi, or none")),
        }
    }
}

impl From<u64> for Quota {
    fn from(bytes: u64) -> Quota {
        Quota(match bytes {
            0 => NONE.to_owned(),
            _ => with_unit(bytes, &BINARY_UNITS),
        })
    }
}

impl From<Quota> for String {
    fn from(quota: Quota) -> String {
        quota.0
    }
}

impl Period {
    pub fn or_never(milliseconds: u64) -> Period {
        match milliseconds {
            0 => Period(NEVER.to_owned()),
            _ => milliseconds.into(),
        }
    }

    pub fn milliseconds(&self) -> Result<u64, Problem> {
        if self.0 == NEVER {
            return Ok(0);
        }
        let period: input::Seconds = self.0.parse().map_err(Problem::invalid)?;
        period.0.as_millis().try_into().map_err(Problem::invalid)
    }
}

impl From<u64> for Period {
    fn from(milliseconds: u64) -> Period {
        Period(with_unit(milliseconds, &TIME_UNITS))
    }
}

pub fn rule(rule: &str, message: &str) -> Value {
    json!({"rule": rule, "message": message})
}

/// A rule on the field itself would allow adding and removing it.
pub fn immutable(field: &str) -> Value {
    rule(
        &format!(
            "has(self.{field}) == has(oldSelf.{field}) && (!has(self.{field}) || self.{field} == oldSelf.{field})"
        ),
        &format!("{field} is immutable: create another Database"),
    )
}

fn bounds(bound: &Value, check: &str, message: &str) -> Schema {
    json_schema!({
        "type": "object",
        "required": ["min", "max"],
        "properties": {"min": bound, "max": bound},
        "x-kubernetes-validations": [rule(check, message)],
    })
}

fn list(items: &Value) -> Schema {
    json_schema!({"type": "array", "maxItems": 100, "items": items})
}

fn short_text(check: &str, message: &str) -> Schema {
    json_schema!({"type": "string", "maxLength": 63, "x-kubernetes-validations": [rule(check, message)]})
}

pub fn postgres(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "integer", "minimum": PgMajor::ALL.first(), "maximum": PgMajor::ALL.last()})
}

pub fn object(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

pub fn cpu(_: &mut SchemaGenerator) -> Schema {
    let [min, max] = ["self.min", "self.max"].map(|bound| {
        format!("(type({bound}) == string ? quantity({bound}).asApproximateFloat() : double({bound}))")
    });
    bounds(
        &json!({"x-kubernetes-int-or-string": true, "maxLength": 32, "pattern": r"^[0-9]+(m|\.[0-9]+)?$"}),
        &format!("[0.05, {min}, {max}, 1024.0].isSorted()"),
        "expected 50m <= min <= max <= 1024",
    )
}

pub fn memory(_: &mut SchemaGenerator) -> Schema {
    let orders = [
        ("'64Mi'", "self.min"),
        ("self.min", "self.max"),
        ("'256Mi'", "self.max"),
        ("self.max", "'16Ti'"),
    ];
    bounds(
        &json!({"type": "string", "maxLength": 32, "pattern": r"^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|k|M|G|T)?$"}),
        &orders
            .map(|(low, high)| format!("!quantity({low}).isGreaterThan(quantity({high}))"))
            .join(" && "),
        "expected 64Mi <= min <= max <= 16Ti, and a max of at least 256Mi",
    )
}

pub fn quota(_: &mut SchemaGenerator) -> Schema {
    let check = format!("self == '{NONE}' || !quantity('1Mi').isGreaterThan(quantity(self))");
    json_schema!({
        "type": "string",
        "maxLength": 32,
        "pattern": r"^(none|[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|k|M|G|T)?)$",
        "x-kubernetes-validations": [rule(&check, "expected at least 1Mi, or none")],
    })
}

pub fn shares(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "integer", "enum": [1, 2, 4, 8, 16]})
}

pub fn replicas(_: &mut SchemaGenerator) -> Schema {
    bounds(
        &json!({"type": "integer", "minimum": 0, "maximum": 15}),
        "self.min <= self.max",
        "expected min <= max",
    )
}

pub fn period(_: &mut SchemaGenerator) -> Schema {
    short_text(
        PERIOD_RULE,
        "expected a duration such as 30s, 5m or 1h30m, up to 8760h",
    )
}

pub fn period_or_never(_: &mut SchemaGenerator) -> Schema {
    short_text(
        &format!("self == '{NEVER}' || ({PERIOD_RULE})"),
        "expected never, or a duration such as 30s, 5m or 1h30m, up to 8760h",
    )
}

pub fn networks(_: &mut SchemaGenerator) -> Schema {
    list(
        short_text(
            "isCIDR(self) || isIP(self)",
            "expected a network such as 10.0.0.0/8",
        )
        .as_value(),
    )
}

pub fn activities(_: &mut SchemaGenerator) -> Schema {
    use Activity::{Autovacuum, CronJob, Subscription, UnloggedTable, WalReceiver};
    list(&json!({"type": "string", "enum": [WalReceiver, Subscription, CronJob, Autovacuum, UnloggedTable]}))
}

pub fn roles(_: &mut SchemaGenerator) -> Schema {
    list(&json!({"type": "string", "maxLength": 63, "pattern": "^[^[:cntrl:]]+$"}))
}

/// An agent accepts 200 parameters at a time, so one change can replace all of these.
pub fn parameters(_: &mut SchemaGenerator) -> Schema {
    let names = rule(
        "self.all(name, name.matches('^[A-Za-z0-9_.]{1,63}$'))",
        "expected names of 1 to 63 letters, digits, '_' or '.'",
    );
    json_schema!({
        "type": "object",
        "maxProperties": 100,
        "additionalProperties": {"type": "string", "maxLength": 4096, "pattern": r"^[^\x00\r\n]*$"},
        "x-kubernetes-validations": [names],
    })
}
