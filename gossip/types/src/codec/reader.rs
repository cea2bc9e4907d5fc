//! A deserializer that compiles to little code for each type.
//!
//! `serde_cbor` generates its whole parser for every type that it reads, and four visitors for every struct. Here it
//! parses one item at a time, in a function that is not generic, and each type gets only the visitor for the form that
//! `encode` writes. Numbered fields, enums as arrays and strings in chunks are therefore rejected.

use std::fmt;

use serde::Deserializer;
use serde::de::{
    self, DeserializeSeed, EnumAccess, Error as _, Expected, MapAccess, SeqAccess, Unexpected,
    VariantAccess, Visitor,
};

/// Maximum nesting of arrays and maps, as in `serde_cbor`.
const MAX_DEPTH: u8 = 127;
const NULL: u8 = 0xf6;
/// Ends an array or a map without a length.
const BREAK: u8 = 0xff;
/// Begins a map with one entry, which is a variant with a payload.
const SINGLE_ENTRY: u8 = 0xa1;

/// Boxed, so that results are small.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct Error(pub(super) Box<serde_cbor::Error>);

type Result<T, E = Error> = std::result::Result<T, E>;

impl de::Error for Error {
    #[cold]
    #[inline(never)]
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(Box::new(serde_cbor::Error::custom(message)))
    }

    #[cold]
    #[inline(never)]
    fn missing_field(field: &'static str) -> Self {
        Self(Box::new(serde_cbor::Error::missing_field(field)))
    }

    #[cold]
    #[inline(never)]
    fn duplicate_field(field: &'static str) -> Self {
        Self(Box::new(serde_cbor::Error::duplicate_field(field)))
    }
}

/// A scalar, or the head of an array or a map with its length.
#[derive(Clone, Copy)]
enum Item<'de> {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'de str),
    Bytes(&'de [u8]),
    Array(Option<usize>),
    Map(Option<usize>),
}

impl Item<'_> {
    #[cold]
    fn is_not(self, expected: &dyn Expected) -> Error {
        let found = match self {
            Self::Null => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(value) => Unexpected::Unsigned(value),
            Self::Signed(value) => Unexpected::Signed(value),
            Self::Float(value) => Unexpected::Float(value),
            Self::Text(value) => Unexpected::Str(value),
            Self::Bytes(value) => Unexpected::Bytes(value),
            Self::Array(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
        };
        Error::invalid_type(found, expected)
    }
}

/// Stores the first item of the input. It leaves the elements of an array or a map unread, which `serde_cbor` reports as
/// an error, so the item cannot be the visitor's result.
struct First<'a, 'de>(&'a mut Option<Item<'de>>);

impl<'de> First<'_, 'de> {
    fn is<E>(self, item: Item<'de>) -> Result<(), E> {
        *self.0 = Some(item);
        Ok(())
    }
}

impl<'de> Visitor<'de> for First<'_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an integer of 64 bits or a string in one piece")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.is(Item::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.is(Item::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.is(Item::Unsigned(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.is(Item::Signed(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.is(Item::Float(value))
    }

    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<(), E> {
        self.is(Item::Text(value))
    }

    fn visit_borrowed_bytes<E>(self, value: &'de [u8]) -> Result<(), E> {
        self.is(Item::Bytes(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, array: A) -> Result<(), A::Error> {
        self.is(Item::Array(array.size_hint()))?;
        stop_at_head(array.size_hint())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        self.is(Item::Map(map.size_hint()))?;
        stop_at_head(map.size_hint())
    }
}

/// Keeps the parser from reading on in search of [`BREAK`].
fn stop_at_head<E: de::Error>(length: Option<usize>) -> Result<(), E> {
    length.map(drop).ok_or_else(|| E::custom(""))
}

pub(super) struct Reader<'de> {
    rest: &'de [u8],
    depth: u8,
    /// The name of the next field, in a struct that is written as an array.
    field: Option<&'static str>,
}

impl<'de> Reader<'de> {
    pub(super) const fn new(rest: &'de [u8]) -> Self {
        Self {
            rest,
            depth: 0,
            field: None,
        }
    }

    /// Fails if input remains.
    pub(super) fn end(&self) -> Result<()> {
        match self.rest {
            [] => Ok(()),
            _ => Err(Error::custom("trailing data")),
        }
    }

    fn item(&mut self) -> Result<Item<'de>> {
        let mut parser = serde_cbor::Deserializer::from_slice(self.rest);
        let mut item = None;
        let parsed = parser.deserialize_any(First(&mut item));
        self.rest = self.rest.get(parser.byte_offset()..).unwrap_or_default();
        match (item, parsed) {
            (Some(item), _) => Ok(item),
            (None, Err(error)) => Err(Error(Box::new(error))),
            (None, Ok(())) => Err(Error::custom("no value")),
        }
    }

    /// Consumes the next byte if it is `byte`.
    fn take(&mut self, byte: u8) -> bool {
        let rest = self.rest.strip_prefix(&[byte]);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn identifier(&mut self) -> Result<&'de str> {
        if let Some(field) = self.field.take() {
            return Ok(field);
        }
        match self.item()? {
            Item::Text(text) => Ok(text),
            other => Err(other.is_not(&"a string")),
        }
    }

    fn unsigned(&mut self) -> Result<u64> {
        match self.item()? {
            Item::Unsigned(value) => Ok(value),
            other => Err(other.is_not(&"an unsigned integer")),
        }
    }

    fn array(&mut self) -> Result<Elements<'_, 'de>> {
        match self.item()? {
            Item::Array(length) => self.enter(length),
            other => Err(other.is_not(&"an array")),
        }
    }

    fn map(&mut self) -> Result<Elements<'_, 'de>> {
        match self.item()? {
            Item::Map(length) => self.enter(length),
            other => Err(other.is_not(&"a map")),
        }
    }

    /// The fields of a struct. An array is presented as a map, so that it needs no visitor of its own.
    fn fields(&mut self, names: Names) -> Result<Elements<'_, 'de>> {
        match self.item()? {
            Item::Map(length) => self.enter(length),
            Item::Array(Some(length)) if length <= names.len() => Ok(Elements {
                names: &names[..length],
                ..self.enter(Some(length))?
            }),
            other => Err(other.is_not(&"a struct")),
        }
    }

    fn enter(&mut self, left: Option<usize>) -> Result<Elements<'_, 'de>> {
        if self.depth == MAX_DEPTH {
            return Err(Error::custom("recursion limit exceeded"));
        }
        self.depth += 1;
        Ok(Elements {
            reader: self,
            left,
            names: &[],
        })
    }

    fn skip(&mut self) -> Result<()> {
        self.deserialize_any(de::IgnoredAny).map(drop)
    }
}

/// The elements of an array, or the entries of a map.
struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    /// `None` if [`BREAK`] ends them.
    left: Option<usize>,
    /// The keys of the remaining elements, if the input has none.
    names: Names,
}

impl Elements<'_, '_> {
    /// Moves to the next element. Returns false if there is none.
    fn advance(&mut self) -> bool {
        match &mut self.left {
            Some(0) => false,
            Some(left) => {
                *left -= 1;
                self.reader.field = self.names.split_off_first().copied();
                true
            }
            None => self.reader.rest.first() != Some(&BREAK),
        }
    }

    /// Fails if the visitor has left elements unread.
    fn leave(&mut self) -> Result<()> {
        self.reader.depth -= 1;
        match self.left {
            Some(0) => Ok(()),
            None if self.reader.take(BREAK) => Ok(()),
            _ => Err(Error::custom("too many elements")),
        }
    }
}

/// Gives the elements to a method of a visitor.
macro_rules! visit {
    ($elements:expr, $visitor:ident.$method:ident) => {{
        let mut elements = $elements?;
        let value = $visitor.$method(Access(&mut elements));
        if value.is_ok() {
            elements.leave()?;
        }
        value
    }};
}

/// Implements methods of `Deserializer` by another one, and ignores their further arguments.
macro_rules! forward {
    ($target:ident: $($method:ident($($ignored:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $ignored,)* visitor: V) -> Result<V::Value> {
            self.$target(visitor)
        }
    )*};
}

type Names = &'static [&'static str];

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    #[inline(never)]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.item()? {
            Item::Null => visitor.visit_unit(),
            Item::Bool(value) => visitor.visit_bool(value),
            Item::Unsigned(value) => visitor.visit_u64(value),
            Item::Signed(value) => visitor.visit_i64(value),
            Item::Float(value) => visitor.visit_f64(value),
            Item::Text(value) => visitor.visit_borrowed_str(value),
            Item::Bytes(value) => visitor.visit_borrowed_bytes(value),
            Item::Array(length) => visit!(self.enter(length), visitor.visit_seq),
            Item::Map(length) => visit!(self.enter(length), visitor.visit_map),
        }
    }

    #[inline(never)]
    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u64(self.unsigned()?)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(self.identifier()?)
    }

    #[inline(never)]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visit!(self.array(), visitor.visit_seq)
    }

    #[inline(never)]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visit!(self.map(), visitor.visit_map)
    }

    #[inline(never)]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        names: Names,
        visitor: V,
    ) -> Result<V::Value> {
        visit!(self.fields(names), visitor.visit_map)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.take(NULL) {
            true => visitor.visit_none(),
            false => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    #[inline(never)]
    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: Names, visitor: V) -> Result<V::Value> {
        let payloads = usize::from(self.take(SINGLE_ENTRY));
        visit!(self.enter(Some(payloads)), visitor.visit_enum)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.skip()?;
        visitor.visit_unit()
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    forward!(deserialize_u64: deserialize_u8() deserialize_u16() deserialize_u32());
    forward!(deserialize_seq: deserialize_tuple(usize) deserialize_tuple_struct(&str, usize));

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u128 f32 f64 char str string bytes byte_buf unit unit_struct
    }
}

/// A visitor's view of [`Elements`].
struct Access<'a, 'b, 'de>(&'a mut Elements<'b, 'de>);

impl<'de> SeqAccess<'de> for Access<'_, '_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        match self.0.advance() {
            true => Ok(Some(seed.deserialize(&mut *self.0.reader)?)),
            false => Ok(None),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.left
    }
}

impl<'de> MapAccess<'de> for Access<'_, '_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.0.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.left
    }
}

impl<'de> EnumAccess<'de> for Access<'_, '_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(&mut *self.0.reader)?, self))
    }
}

impl<'a, 'de> Access<'a, '_, 'de> {
    fn payload(self) -> Result<&'a mut Reader<'de>> {
        match self.0.advance() {
            true => Ok(self.0.reader),
            false => Err(Error::custom("a variant lacks its payload")),
        }
    }
}

impl<'de> VariantAccess<'de> for Access<'_, '_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        match self.0.advance() {
            true => de::Deserialize::deserialize(&mut *self.0.reader),
            false => Ok(()),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.payload()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.payload()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, names: Names, visitor: V) -> Result<V::Value> {
        self.payload()?.deserialize_struct("", names, visitor)
    }
}

#[cfg(test)]
mod tests {

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde::de::IgnoredAny;
    use serde::{Deserialize, Serialize};
    use serde_cbor::Value;
    use starling_sorted::SortedMap;

    use crate::codec::{decode, decode_shared, encode};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Unit,
        Newtype(Option<u8>),
        Tuple(i16, f32),
        Struct { name: String, pair: (char, ()) },
        Flattened(Flattened),
    }

    /// It is written as a map without a length.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        rest: SortedMap<String, bool>,
    }

    fn values() -> impl Strategy<Value = Value> {
        let scalar = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<u64>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            any::<String>().prop_map(Value::from),
            any::<Vec<u8>>().prop_map(Value::Bytes),
        ];
        scalar.prop_recursive(4, 64, 30, |inner| {
            let map = btree_map(inner.clone(), inner.clone(), 0..4);
            prop_oneof![
                vec(inner, 0..30).prop_map(Value::Array),
                map.prop_map(Value::Map)
            ]
        })
    }

    proptest! {
        #[test]
        fn any_value_is_read_back_and_can_be_skipped(value in values(), at: prop::sample::Index) {
            let bytes = encode(&value);
            prop_assert_eq!(decode_shared(&bytes, usize::MAX).ok(), Some(value));
            let is_whole = |bytes: &[u8]| decode_shared::<IgnoredAny>(bytes, usize::MAX).is_ok();
            prop_assert!(is_whole(&bytes));
            prop_assert!(!is_whole(&bytes[..at.index(bytes.len())]));
            prop_assert!(!is_whole(&[&bytes[..], &[0]].concat()));
        }
    }

    #[test]
    fn damaged_input_is_rejected_or_read_as_by_the_full_parser() {
        let flattened = |rest| Shape::Flattened(Flattened { rest });
        let shapes = vec![
            Shape::Unit,
            Shape::Newtype(None),
            Shape::Newtype(Some(200)),
            Shape::Tuple(-300, 0.1),
            Shape::Struct {
                name: "web".into(),
                pair: ('é', ()),
            },
            flattened([].into()),
            flattened([("on".into(), true)].into()),
        ];
        let bytes = encode(&shapes);
        assert_eq!(decode_shared(&bytes, usize::MAX).ok(), Some(shapes));
        for (at, byte) in (0..bytes.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut bytes = bytes.clone();
            bytes[at] = byte;
            if let Ok(read) = decode_shared::<Vec<Shape>>(&bytes, usize::MAX) {
                let expected: Vec<Shape> = decode(&bytes, usize::MAX).unwrap();
                assert_eq!(encode(&read), encode(&expected), "{byte:#x} at {at}");
            }
        }
    }

    #[test]
    fn nesting_is_limited_as_by_the_full_parser() {
        for (depth, is_allowed) in [(127, true), (128, false), (60_000, false)] {
            let bytes = [vec![0x81; depth], vec![0]].concat();
            assert_eq!(
                decode_shared::<Value>(&bytes, usize::MAX).is_ok(),
                is_allowed
            );
            assert_eq!(decode::<Value>(&bytes, usize::MAX).is_ok(), is_allowed);
        }
    }
}
