//! Forward compatibility. An unknown enum variant decodes to a fallback value, and a job spec is retained as received
//! so that it can be forwarded unchanged.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error, IgnoredAny, IntoDeserializer, MapAccess,
    VariantAccess, Visitor,
};
use serde::{Deserializer, Serialize, Serializer};
use serde_cbor::Value;
use starling_placement::Operator;

use crate::codec::{self, encode};

/// An enum that may have more variants in later versions.
pub trait Extensible<'de>: Sized {
    /// Decodes one of the variants that this version knows.
    fn read_known<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;
}

/// Implements the serde traits for an enum derived with `remote = "Self"`. Unknown variants decode to `$unknown`.
#[macro_export]
macro_rules! extensible {
    ($type:ty, $unknown:expr) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                <$type>::serialize(self, serializer)
            }
        }

        impl<'de> $crate::newer::Extensible<'de> for $type {
            fn read_known<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <$type>::deserialize(deserializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let known = $crate::newer::read(deserializer)?;
                Ok(known.unwrap_or_else(|| $unknown))
            }
        }
    };
}
pub use extensible;

/// Decodes an enum. Returns `None` for an unknown variant and skips its payload.
pub fn read<'de, T, D>(deserializer: D) -> Result<Option<T>, D::Error>
where
    T: Extensible<'de>,
    D: Deserializer<'de>,
{
    let variants = Cell::new(&[][..]);
    // This call always fails, but records the variant names first.
    let _ = T::read_known(Variants(&variants));
    deserializer.deserialize_any(EnumVisitor {
        variants: variants.get(),
        read: std::marker::PhantomData,
    })
}

type Names = &'static [&'static str];

/// A deserializer that captures the variant names which an enum passes to `deserialize_enum`.
struct Variants<'a>(&'a Cell<Names>);

impl<'de> Deserializer<'de> for Variants<'_> {
    type Error = serde::de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("not an enum"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: Names,
        _: V,
    ) -> Result<V::Value, Self::Error> {
        self.0.set(variants);
        Err(Self::Error::custom("only the variant names are needed"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

/// Visits an externally tagged enum: a variant name, or a map from the name to the payload.
struct EnumVisitor<T> {
    variants: Names,
    read: std::marker::PhantomData<T>,
}

impl<'de, T: Extensible<'de>> Visitor<'de> for EnumVisitor<T> {
    type Value = Option<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an enum")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        if self.variants.contains(&name) {
            let name: StrDeserializer<'_, E> = name.into_deserializer();
            T::read_known(name).map(Some)
        } else {
            Ok(None)
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        match map.next_key_seed(Name(self.variants))? {
            Some(Some(name)) => T::read_known(Variant { name, map }).map(Some),
            Some(None) => map.next_value::<IgnoredAny>().map(|_| None),
            None => Err(A::Error::custom("an enum without a variant")),
        }
    }
}

/// Matches an identifier against the known variant names.
struct Name(Names);

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Option<&'static str>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Option<&'static str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a variant's name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.iter().copied().find(|known| *known == name))
    }
}

/// A variant whose name has been read, and the map whose next value is its payload.
struct Variant<A> {
    name: &'static str,
    map: A,
}

impl<'de, A: MapAccess<'de>> Deserializer<'de> for Variant<A> {
    type Error = A::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, A::Error> {
        visitor.visit_enum(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl<'de, A: MapAccess<'de>> EnumAccess<'de> for Variant<A> {
    type Error = A::Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), A::Error> {
        let name: StrDeserializer<'_, A::Error> = self.name.into_deserializer();
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de, A: MapAccess<'de>> VariantAccess<'de> for Variant<A> {
    type Error = A::Error;

    fn unit_variant(mut self) -> Result<(), A::Error> {
        self.map.next_value()
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(
        mut self,
        seed: T,
    ) -> Result<T::Value, A::Error> {
        self.map.next_value_seed(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(
        mut self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(Tuple { length, visitor })
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(Fields { fields, visitor })
    }
}

struct Tuple<V> {
    length: usize,
    visitor: V,
}

impl<'de, V: Visitor<'de>> DeserializeSeed<'de> for Tuple<V> {
    type Value = V::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        deserializer.deserialize_tuple(self.length, self.visitor)
    }
}

struct Fields<V> {
    fields: Names,
    visitor: V,
}

impl<'de, V: Visitor<'de>> DeserializeSeed<'de> for Fields<V> {
    type Value = V::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        deserializer.deserialize_struct("", self.fields, self.visitor)
    }
}

/// Implements [`Extensible`] through the enum's derived `Deserialize`.
#[macro_export]
macro_rules! known_by_derive {
    ($type:ty) => {
        impl<'de> $crate::newer::Extensible<'de> for $type {
            fn read_known<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                serde::Deserialize::deserialize(deserializer)
            }
        }
    };
}
pub use known_by_derive;

/// A spec as a newer version encoded it. It is forwarded unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Original(Arc<Value>);

/// Decodes a value, and retains the original if it contains data that this version does not know.
pub fn read_whole<T>(written: Value) -> serde_cbor::Result<(T, Option<Original>)>
where
    T: Serialize + DeserializeOwned,
{
    let value: T = codec::read(&encode(&written))?;
    let known: Value = codec::read(&encode(&value))?;
    let original = (known != written).then(|| Original(Arc::new(written)));
    Ok((value, original))
}

impl Serialize for Original {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

known_by_derive!(Operator);
