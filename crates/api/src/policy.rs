//! The limits within which the supervisor runs a database.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::Number;
use utoipa::ToSchema;
use utoipa::openapi::schema::{Object, ObjectBuilder, SchemaType, Type};

use crate::Problem;

const MAX_LIST_LENGTH: usize = 100;
const MAX_PERIOD_MS: u64 = 365 * 86_400_000;
const CPU: Bounds<f64> = Bounds {
    min: 0.05,
    max: 1024.0,
};
const MEMORY_BYTES: Bounds<u64> = Bounds {
    min: 64 << 20,
    max: 16 << 40,
};
const REPLICAS: Bounds<u32> = Bounds { min: 0, max: 15 };

/// A minimum and a maximum, both inclusive.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Bounds<T> {
    pub min: T,
    pub max: T,
}

impl<T: PartialOrd + Copy> Bounds<T> {
    fn is_within(self, limits: Bounds<T>) -> bool {
        [limits.min, self.min, self.max, limits.max].is_sorted()
    }
}

/// Refuses unknown fields in a request. A stored policy may have those of a later release.
fn strict_bounds<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Bounds<T>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Strict<T> {
        min: T,
        max: T,
    }
    let bounds = Option::<Strict<T>>::deserialize(deserializer)?;
    Ok(bounds.map(|Strict { min, max }| Bounds { min, max }))
}

/// Describes optional bounds within these limits.
fn bounds_schema(kind: Type, limits: Bounds<impl Into<Number>>, description: &str) -> Object {
    let number = ObjectBuilder::new()
        .schema_type(kind)
        .minimum(Some(limits.min))
        .maximum(Some(limits.max))
        .build();
    ObjectBuilder::new()
        .schema_type(SchemaType::from_iter([Type::Object, Type::Null]))
        .description(Some(format!("{description} `min` is not above `max`.")))
        .property("min", number.clone())
        .required("min")
        .property("max", number)
        .required("max")
        .build()
}

fn cpu_schema() -> Object {
    bounds_schema(Type::Number, CPU, "Cores for each compute.")
}

fn memory_schema() -> Object {
    bounds_schema(
        Type::Integer,
        MEMORY_BYTES,
        "Memory for each compute. `max` is at least 256 MB.",
    )
}

fn replicas_schema() -> Object {
    bounds_schema(
        Type::Integer,
        REPLICAS,
        "The number of replicas while the database is awake.",
    )
}

/// Something in a server, other than a client, that keeps its database awake.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
    WalReceiver,
    Subscription,
    CronJob,
    Autovacuum,
    UnloggedTable,
}

/// The limits within which the supervisor runs a database.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Policy {
    /// Cores for each compute.
    pub cpu: Bounds<f64>,
    /// Memory for each compute.
    pub memory_bytes: Bounds<u64>,
    /// The number of replicas while the database is awake.
    pub replicas: Bounds<u32>,
    /// The idle time before a sleep. With 0, the database never sleeps.
    pub sleep_after_ms: u64,
    /// How long the readers must be busy before a replica is added.
    pub scale_up_after_ms: u64,
    /// How long the readers must be quiet before a replica is drained.
    pub scale_down_after_ms: u64,
    /// The networks from which the gateway accepts clients, such as `10.0.0.0/8`. An empty list allows all.
    pub allowed_networks: Vec<String>,
    /// Activities that do not keep the database awake.
    pub ignored_activities: Vec<Activity>,
    /// Roles whose connections neither wake the database nor keep it awake.
    pub ignored_roles: Vec<String>,
    /// False if the servers are run by hand. The supervisor then starts none.
    pub is_managed: bool,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            cpu: Bounds { min: 0.25, max: 4.0 },
            memory_bytes: Bounds {
                min: 512 << 20,
                max: 4 << 30,
            },
            replicas: Bounds { min: 0, max: 0 },
            sleep_after_ms: 300_000,
            scale_up_after_ms: 30_000,
            scale_down_after_ms: 300_000,
            allowed_networks: Vec::new(),
            ignored_activities: Vec::new(),
            ignored_roles: Vec::new(),
            is_managed: true,
        }
    }
}

/// The parts of a policy to replace.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyChange {
    #[schema(schema_with = cpu_schema)]
    #[serde(default, deserialize_with = "strict_bounds")]
    pub cpu: Option<Bounds<f64>>,
    #[schema(schema_with = memory_schema)]
    #[serde(default, deserialize_with = "strict_bounds")]
    pub memory_bytes: Option<Bounds<u64>>,
    #[schema(schema_with = replicas_schema)]
    #[serde(default, deserialize_with = "strict_bounds")]
    pub replicas: Option<Bounds<u32>>,
    #[schema(maximum = 31536000000_u64)]
    pub sleep_after_ms: Option<u64>,
    #[schema(maximum = 31536000000_u64)]
    pub scale_up_after_ms: Option<u64>,
    #[schema(maximum = 31536000000_u64)]
    pub scale_down_after_ms: Option<u64>,
    #[schema(max_items = 100)]
    pub allowed_networks: Option<Vec<String>>,
    #[schema(max_items = 100)]
    pub ignored_activities: Option<Vec<Activity>>,
    #[schema(max_items = 100)]
    pub ignored_roles: Option<Vec<String>>,
    pub is_managed: Option<bool>,
}

impl From<Policy> for PolicyChange {
    fn from(policy: Policy) -> PolicyChange {
        PolicyChange {
            cpu: Some(policy.cpu),
            memory_bytes: Some(policy.memory_bytes),
            replicas: Some(policy.replicas),
            sleep_after_ms: Some(policy.sleep_after_ms),
            scale_up_after_ms: Some(policy.scale_up_after_ms),
            scale_down_after_ms: Some(policy.scale_down_after_ms),
            allowed_networks: Some(policy.allowed_networks),
            ignored_activities: Some(policy.ignored_activities),
            ignored_roles: Some(policy.ignored_roles),
            is_managed: Some(policy.is_managed),
        }
    }
}

impl Policy {
    /// Returns this policy with the change.
    ///
    /// # Errors
    /// A value is out of its range.
    pub fn with(self, change: PolicyChange) -> Result<Policy, Problem> {
        let policy = Policy {
            cpu: change.cpu.unwrap_or(self.cpu),
            memory_bytes: change.memory_bytes.unwrap_or(self.memory_bytes),
            replicas: change.replicas.unwrap_or(self.replicas),
            sleep_after_ms: change.sleep_after_ms.unwrap_or(self.sleep_after_ms),
            scale_up_after_ms: change.scale_up_after_ms.unwrap_or(self.scale_up_after_ms),
            scale_down_after_ms: change.scale_down_after_ms.unwrap_or(self.scale_down_after_ms),
            allowed_networks: change.allowed_networks.unwrap_or(self.allowed_networks),
            ignored_activities: change.ignored_activities.unwrap_or(self.ignored_activities),
            ignored_roles: change.ignored_roles.unwrap_or(self.ignored_roles),
            is_managed: change.is_managed.unwrap_or(self.is_managed),
        };
        policy.check().map(|()| policy)
    }

    fn check(&self) -> Result<(), Problem> {
        let require =
            |holds: bool, message: &str| holds.then_some(()).ok_or_else(|| Problem::invalid(message));
        require(
            self.cpu.is_within(CPU),
            "invalid cpu: expected 0.05 <= min <= max <= 1024",
        )?;
        require(
            self.memory_bytes.is_within(MEMORY_BYTES) && self.memory_bytes.max >= 256 << 20,
            "invalid memory: expected 64MB <= min <= max <= 16TB, and a maximum of at least 256MB",
        )?;
        require(
            self.replicas.is_within(REPLICAS),
            "invalid replicas: expected min <= max <= 15",
        )?;
        let periods = [
            self.sleep_after_ms,
            self.scale_up_after_ms,
            self.scale_down_after_ms,
        ];
        require(
            periods.iter().all(|period| *period <= MAX_PERIOD_MS),
            "invalid duration: expected at most 365 days",
        )?;
        let lengths = [
            self.allowed_networks.len(),
            self.ignored_activities.len(),
            self.ignored_roles.len(),
        ];
        require(
            lengths.iter().all(|length| *length <= MAX_LIST_LENGTH),
            "invalid list: expected at most 100 entries",
        )?;
        let is_role = |role: &String| (1..64).contains(&role.len()) && !role.contains(char::is_control);
        require(
            self.ignored_roles.iter().all(is_role),
            "invalid role: expected 1 to 63 bytes without control characters",
        )?;
        self.allowed_networks
            .iter()
            .try_for_each(|network| parse_network(network).map(drop))
    }
}

/// Parses a network or a single address.
///
/// # Errors
/// The text is neither.
pub fn parse_network(text: &str) -> Result<IpNet, Problem> {
    let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    parsed.map_err(|_| {
        Problem::invalid(format!(
            "invalid network {text:?}: expected one such as 10.0.0.0/8"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_has_no_unknown_fields_in_its_bounds() {
        for name in ["cpu", "memory_bytes", "replicas"] {
            let parse =
                |bounds: &str| serde_json::from_str::<PolicyChange>(&format!(r#"{{"{name}": {bounds}}}"#));
            assert_ne!(parse(r#"{"min": 1, "max": 2}"#).unwrap(), PolicyChange::default());
            assert_eq!(parse("null").unwrap(), PolicyChange::default());
            let error = parse(r#"{"min": 1, "max": 2, "limit": 3}"#).unwrap_err();
            assert!(error.to_string().contains("unknown field `limit`"), "{error}");
        }
    }
}
