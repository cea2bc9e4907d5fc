//! Shows that every key of a manifest is used, refused, or documented as harmless.

use std::sync::LazyLock;

use proptest::prelude::*;
use serde_json::{Value as Json, json};
use starling_sorted::SortedSet;

use super::super::harmless::{self, ends_with};
use super::{SHOP, read};
use crate::compose::yaml::{self, Node, Value};

const MANUAL: &str = include_str!("../../../../../docs/reference/kubernetes.md");

static KINDS: LazyLock<SortedSet<&str>> = LazyLock::new(|| documented("Kinds"));
static KEYS: LazyLock<SortedSet<&str>> = LazyLock::new(|| documented("Keys"));

/// Returns the code spans of a section below "Harmless keys", except those in the reasons of a table.
fn documented(title: &str) -> SortedSet<&'static str> {
    let mut sections = MANUAL.split("\n### ");
    let section = sections.find(|it| it.starts_with(title)).unwrap();
    let lines = section
        .lines()
        .map(|line| line.split(" | ").next().unwrap());
    lines
        .flat_map(|line| line.split('`').skip(1).step_by(2))
        .collect()
}

#[test]
fn the_manual_lists_exactly_the_harmless_entries() {
    let words = |lists: Vec<&'static str>| -> SortedSet<_> {
        lists.iter().flat_map(|it| it.split(' ')).collect()
    };
    assert_eq!(
        documented("Kinds"),
        words(harmless::KINDS.map(|it| it.0).into())
    );
    assert_eq!(
        documented("Keys"),
        words(harmless::KEYS.map(|it| it.0).into())
    );
    let annotations = vec![
        harmless::ROUTE_ANNOTATIONS,
        harmless::NGINX_TUNING,
        harmless::ACTIVE_ANNOTATIONS,
    ];
    assert_eq!(documented("Annotations"), words(annotations));
}

fn to_json(node: &Node) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Scalar(text) => json!(text),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(map) => map
            .iter()
            .map(|(key, node)| (key.text.clone(), to_json(node)))
            .collect(),
    }
}

/// A value of the sample.
struct Place {
    /// JSON pointer.
    pointer: String,
    /// The kind and the keys that lead to the value.
    keys: Vec<String>,
}

impl Place {
    fn is_harmless(&self) -> bool {
        let is_listed = |end| {
            let path = self.keys[..end].join(".");
            KEYS.iter().any(|entry| ends_with(&path, entry))
        };
        let annotation = self
            .keys
            .iter()
            .skip_while(|key| *key != "annotations")
            .nth(1);
        let is_annotation = annotation.is_some_and(|key| {
            let key = key.trim_start_matches("nginx.ingress.kubernetes.io/");
            [harmless::ROUTE_ANNOTATIONS, harmless::NGINX_TUNING]
                .iter()
                .any(|list| harmless::has_prefix(list, key))
        });
        KINDS.contains(&*self.keys[0]) || (1..=self.keys.len()).any(is_listed) || is_annotation
    }
}

fn collect(value: &Json, place: Place, all: &mut Vec<Place>) {
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        let (pointer, keys) = (format!("{}/{index}", place.pointer), place.keys.clone());
        collect(item, Place { pointer, keys }, all);
    }
    for (key, item) in value.as_object().into_iter().flatten() {
        let pointer = format!("{}/{}", place.pointer, key.replace('/', "~1"));
        let keys = [place.keys.as_slice(), std::slice::from_ref(key)].concat();
        collect(item, Place { pointer, keys }, all);
    }
    all.push(place);
}

/// Returns the sample as a List, and all places in its objects.
fn sample() -> (Json, Vec<Place>) {
    let items: Vec<_> = yaml::documents(SHOP, &crate::Budget::default())
        .unwrap()
        .iter()
        .map(to_json)
        .collect();
    let mut places = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let (pointer, keys) = (
            format!("/items/{index}"),
            vec![item["kind"].as_str().unwrap().to_owned()],
        );
        collect(item, Place { pointer, keys }, &mut places);
    }
    (json!({ "kind": "List", "items": items }), places)
}

/// Returns the jobs, or nothing if the manifest is refused. A warning does not count as use.
fn outcome(manifest: &Json) -> Option<String> {
    let desired = read(&manifest.to_string()).ok()?;
    let used = (desired.jobs, desired.off, desired.quotas);
    Some(format!("{used:?} {:?}", desired.certificates))
}

#[test]
fn every_value_is_used_refused_or_harmless() {
    let (sample, places) = sample();
    let original = Some(outcome(&sample).unwrap());
    let has_effect = |place: &Place, value: &str| {
        let mut changed = sample.clone();
        *changed.pointer_mut(&place.pointer).unwrap() = json!(value);
        outcome(&changed) != original
    };
    let leaves = places
        .iter()
        .filter(|place| sample.pointer(&place.pointer).unwrap().is_string());
    let dropped = leaves.filter(|place| {
        !place.is_harmless() && !["7", "1"].iter().any(|value| has_effect(place, value))
    });
    let dropped: Vec<_> = dropped.map(|place| place.keys.join(".")).collect();
    assert_eq!(dropped, [""; 0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn an_added_key_is_used_refused_or_harmless(
        place in any::<prop::sample::Index>(),
        key in "zz[a-zA-Z]{1,8}",
        value in prop::sample::select(vec![json!("1"), json!(["a"]), json!({ "a": "b" })]),
    ) {
        let (mut manifest, mut places) = sample();
        let original = outcome(&manifest);
        // Annotations and unused entries of a Secret are data, for which any key is valid.
        let is_data = |place: &Place| place.keys.len() > 1 && place.keys[0] == "Secret"
            || place.keys[0] != "Ingress" && place.keys.last().unwrap() == "annotations";
        places.retain(|it| manifest.pointer(&it.pointer).unwrap().is_object() && !it.is_harmless() && !is_data(it));
        let place = place.get(&places);
        manifest.pointer_mut(&place.pointer).unwrap()[&key] = value;
        prop_assert!(outcome(&manifest) != original, "{}.{}", place.keys.join("."), key);
    }

    #[test]
    fn no_value_panics(
        place in any::<prop::sample::Index>(),
        value in prop::sample::select(vec![json!(null), json!(""), json!("0"), json!("4294967295"), json!([{}]), json!({})]),
    ) {
        let (mut manifest, places) = sample();
        *manifest.pointer_mut(&place.get(&places).pointer).unwrap() = value;
        outcome(&manifest);
    }
}
