//! The job keys by which the cluster chooses the size and count of tasks.
//!
//! The keys `count` and `progress` each fill several fields of [`JobRequest`], so they are read and written here, around
//! the derived implementations.

use std::fmt;
use std::str::FromStr;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, DeserializeSeed, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use serde_json::json;
use utoipa::ToSchema;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, OneOfBuilder as OneOf, Schema, Type};

use crate::On;
use crate::quantity::AUTO;
use crate::{ApiError, JobRequest, MetricRequest, Quantity, clipped};

/// A performance target. Exactly one of `p95`, `rate`, `finish` and `backlog` is required.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "a table such as { p95 = \"200ms\" }")]
pub struct TargetRequest {
    /// Services only. Time within which 95% of the requests through the ingress are answered, in seconds or with a unit
    /// (`200ms`). Requires `publish` or `by_name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p95: Option<Quantity>,
    /// Services only. Units of progress per second, summed over all tasks. Requires `progress.metric` or
    /// `progress.pipe`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<f64>,
    /// Time from the submission or the scheduled start within which each task finishes, in seconds or with a unit
    /// (`2h`). Without `progress.total` or `progress.file`, tasks are sized by the CPU time of earlier runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finish: Option<Quantity>,
    /// With `p95`: also time the requests by service name. Blocking commands count as slow. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_name: bool,
    /// With `p95`: the requests through the ingress that are timed, as prefixes such as `/api` or `a.example.com/api`.
    /// A leading `!` excludes a prefix. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<String>,
    /// Services only. Number of items in a queue for which one task runs. Requires `service`, `command` or `metric`, and
    /// a range in `count`, which may start at 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog: Option<u32>,
    /// With `backlog`: the service of the same project from which the number of items is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// With `backlog`: a program and its arguments that print the number of items in a task of `service`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// With `backlog`: a gauge in the Prometheus text format that `service` serves, such as `length{queue="mail"}`.
    /// Matching series are summed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
    /// With `metric`: the port on which `service` listens. Default: its first port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// With `metric`: the HTTP path. Default: `/metrics`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

impl TargetRequest {
    /// Sets a key from text. A route is added to the others, and a command runs in a shell.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), ApiError> {
        let invalid = || invalid_target(&format!("{key}={value}"));
        match key {
            "p95" => self.p95 = Some(value.into()),
            "rate" => self.rate = Some(value.parse().map_err(|_| invalid())?),
            "finish" => self.finish = Some(value.into()),
            "by_name" => self.by_name = value.parse().map_err(|_| invalid())?,
            "routes" => self.routes.push(value.into()),
            "backlog" => self.backlog = Some(value.parse().map_err(|_| invalid())?),
            "service" => self.service = Some(value.into()),
            "command" if !value.trim().is_empty() => {
                self.command = ["sh", "-c", value].map(str::to_owned).into()
            }
            "metric" => self.metric = Some(value.into()),
            "port" => self.port = Some(value.parse().map_err(|_| invalid())?),
            "path" => self.path = Some(value.into()),
            _ => return Err(invalid()),
        }
        Ok(())
    }
}

fn invalid_target(text: &str) -> ApiError {
    let problem = format!("`{}` is not a valid target", clipped(text));
    ApiError::invalid(
        "target",
        problem,
        "use, for example, p95=200ms, rate=500 or finish=2h; further keys follow after commas, such as by_name=true or routes=/a,routes=/b",
    )
}

/// Parses keys such as `finish=2h` or `p95=200ms,by_name=true`. A `command` extends to the end.
impl FromStr for TargetRequest {
    type Err = ApiError;

    fn from_str(mut text: &str) -> Result<Self, ApiError> {
        let mut target = Self::default();
        loop {
            let (key, rest) = text.split_once('=').ok_or_else(|| invalid_target(text))?;
            let is_end = |at: &usize| {
                key != "command" && (!rest[..*at].contains('{') || rest[..*at].ends_with('}'))
            };
            let Some(end) = rest.match_indices(',').map(|it| it.0).find(is_end) else {
                return target.set(key, rest).map(|()| target);
            };
            target.set(key, &rest[..end])?;
            text = &rest[end + 1..];
        }
    }
}

/// The value of the key `count`: a number of tasks, or a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskCount {
    /// The number, or the start of the range.
    pub min: u32,
    /// The inclusive end of the range.
    pub max: Option<u32>,
}

/// Parses `3` or `2..8`.
impl FromStr for TaskCount {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let number = |number: &str, least: u32| {
            let valid = number.trim().parse().ok();
            valid
                .filter(|n| (least..=100_000).contains(n))
                .ok_or_else(|| {
                    let problem = format!("`{}` is not a valid count", clipped(text));
                    let remedy = "use a number from 1 to 100000, or a range such as 2..8";
                    ApiError::invalid("count", problem, remedy)
                })
        };
        let (min, max) = text.split_once("..").unzip();
        Ok(Self {
            min: number(min.unwrap_or(text), max.is_none().into())?,
            max: max.map(|max| number(max, 1)).transpose()?,
        })
    }
}

impl<'de> Deserialize<'de> for TaskCount {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Quantity::deserialize(deserializer)?.to_string();
        match text.parse() {
            // The job's validation checks a single number.
            Ok(min) => Ok(Self { min, max: None }),
            Err(_) => text.parse().map_err(de::Error::custom),
        }
    }
}

impl utoipa::PartialSchema for TaskCount {
    fn schema() -> RefOr<Schema> {
        let number = ObjectBuilder::new().schema_type(Type::Integer);
        let range = ObjectBuilder::new().schema_type(Type::String);
        OneOf::new()
            .item(number.minimum(Some(1)).maximum(Some(100_000)))
            .item(range.pattern(Some(r"^\d+\.\.\d+$")))
            .default(Some(json!(1)))
            .into()
    }
}

impl ToSchema for TaskCount {}

/// An entry of `expose`. 0 is written as `"auto"`.
pub(super) struct ExposedPort(u16);

impl<'de> Deserialize<'de> for ExposedPort {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Quantity::deserialize(deserializer)?.to_string();
        let port = if text == AUTO { "0" } else { &text }.parse();
        port.map(Self).map_err(|_| {
            let text = clipped(&text);
            de::Error::custom(format!("`{text}` is neither a port nor \"{AUTO}\""))
        })
    }
}

impl utoipa::PartialSchema for ExposedPort {
    fn schema() -> RefOr<Schema> {
        let number = ObjectBuilder::new().schema_type(Type::Integer);
        let auto = ObjectBuilder::new().schema_type(Type::String);
        OneOf::new()
            .item(number.minimum(Some(0)).maximum(Some(u16::MAX)))
            .item(auto.enum_values(Some([AUTO])))
            .into()
    }
}

impl ToSchema for ExposedPort {}

pub(super) fn read_ports<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u16>, D::Error> {
    let ports = Vec::<ExposedPort>::deserialize(from)?;
    Ok(ports.into_iter().map(|port| port.0).collect())
}

pub(super) fn write_ports<S: Serializer>(ports: &[u16], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(ports.iter().map(|port| match port {
        0 => Quantity::from(AUTO),
        port => Quantity::Number(f64::from(*port)),
    }))
}

/// The source of a task's progress, and the progress at which the task is complete.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "a table such as { total = 1200 }")]
pub(super) struct ProgressRequest {
    /// Name of a counter in the Prometheus text format that increases by one per unit of work, for example
    /// `requests_total`. Series with different labels are summed. Default: none; processes can write their progress to
    /// `STARLING_PROGRESS`.
    metric: Option<String>,
    /// Port of the task that serves the metrics over HTTP. Required with `metric`, unless `expose` has `"auto"`.
    port: Option<u16>,
    /// HTTP path of the metrics. Default: `/metrics`.
    path: Option<String>,
    /// Declares that the tasks write their progress to `STARLING_PROGRESS`, for `target.rate`. Default: false.
    #[serde(default)]
    pipe: bool,
    /// Units of progress after which a task is complete, for `target.finish`. Default: unknown.
    total: Option<f64>,
    /// Processes and containers. A file that each task reads from start to end, absolute or relative to its working
    /// directory. The read position is the task's progress. Cannot be combined with the other keys. Default: none.
    file: Option<String>,
}

impl ProgressRequest {
    fn apply<E: de::Error>(self, request: &mut JobRequest) -> Result<(), E> {
        let has_source = self.pipe || self.total.is_some() || self.file.is_some();
        request.progress = match (self.metric, self.port, self.path) {
            (Some(metric), port, path) => Some(MetricRequest {
                metric,
                port: port.unwrap_or_default(),
                path,
            }),
            (None, None, None) if has_source => None,
            _ => {
                return Err(E::custom(
                    "`progress` requires `metric`, `pipe`, `total` or `file`",
                ));
            }
        };
        (request.progress_total, request.progress_file) = (self.total, self.file);
        request.progress_pipe = self.pipe;
        Ok(())
    }
}

impl Serialize for JobRequest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (total, file) = (self.progress_total, self.progress_file.as_ref());
        if self.max_count.is_none() && total.is_none() && file.is_none() && !self.progress_pipe {
            return Self::serialize(self, serializer);
        }
        let table = Self::serialize(self, serde_json::value::Serializer);
        let mut table = table.map_err(ser::Error::custom)?;
        if let Some(max) = self.max_count {
            table["count"] = json!(format!("{}..{max}", self.count));
        }
        if self.progress_pipe {
            table["progress"]["pipe"] = json!(true);
        }
        if let Some(total) = total {
            table["progress"]["total"] = json!(total);
        }
        if let Some(file) = file {
            table["progress"]["file"] = json!(file);
        }
        table.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JobRequest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Table;

        impl<'de> Visitor<'de> for Table {
            type Value = JobRequest;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a table of job keys")
            }

            fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<JobRequest, M::Error> {
                let (count, progress) = (None, None);
                let mut keys = OtherKeys {
                    map,
                    count,
                    progress,

                    on: None,
                };
                let mut request = JobRequest::deserialize(MapAccessDeserializer::new(&mut keys))?;
                if let Some(count) = keys.count {
                    (request.count, request.max_count) = (count.min, count.max);
                }
                match keys.on {
                    Some(On::Nodes(nodes)) => request.on = Some(nodes),
                    Some(On::Node(name)) => request.add_constraints([format!("name={name}")]),
                    None => {}
                }

                if let Some(progress) = keys.progress {
                    progress.apply(&mut request)?;
                }
                Ok(request)
            }
        }

        deserializer.deserialize_map(Table)
    }
}

/// A job's table without `count`, `progress` and `on`, whose values it stores.
struct OtherKeys<M> {
    map: M,
    count: Option<TaskCount>,
    progress: Option<ProgressRequest>,
    on: Option<On>,
}

/// Reads a key. The inner seed runs inside the format's call, so that the error for an unknown key has its position.
struct KeySeed<K>(K);

enum Key<K, V> {
    Count(K),
    Progress(K),
    On(K),
    Other(V),
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for KeySeed<K> {
    type Value = Key<K, K::Value>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            "count" => Ok(Key::Count(self.0)),
            "progress" => Ok(Key::Progress(self.0)),
            "on" => Ok(Key::On(self.0)),
            key => (self.0.deserialize(StrDeserializer::new(key))).map(Key::Other),
        }
    }
}

impl<'de, M: MapAccess<'de>> MapAccess<'de> for OtherKeys<M> {
    type Error = M::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        mut seed: K,
    ) -> Result<Option<K::Value>, M::Error> {
        loop {
            match self.map.next_key_seed(KeySeed(seed))? {
                Some(Key::Count(unused)) => {
                    (seed, self.count) = (unused, Some(self.map.next_value()?));
                }
                Some(Key::Progress(unused)) => {
                    (seed, self.progress) = (unused, self.map.next_value()?);
                }
                Some(Key::On(unused)) => {
                    (seed, self.on) = (unused, self.map.next_value()?);
                }
                Some(Key::Other(key)) => return Ok(Some(key)),
                None => return Ok(None),
            }
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, M::Error> {
        self.map.next_value_seed(seed)
    }
}
