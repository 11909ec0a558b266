//! Checks for every operation that the digest follows what a restore yields.
//!
//! The operations are drawn through their `Deserialize` implementation, so a new one is tested
//! without a change here.

use std::collections::HashSet;
use std::mem::discriminant;

use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{TestRng, TestRunner};
use serde::Deserialize as _;
use serde::de::value::{Error, SeqAccessDeserializer, U32Deserializer};
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use crate::test_samples::{command, key, proposal, proposals, sealed};
use crate::{Op, RequestId, State};

/// Returns why `op` may change the result of a restore without a new snapshot.
fn reason_to_ignore(op: &Op) -> Option<&'static str> {
    match op {
        Op::PassHour { .. } => Some("an older clock only postpones erasures and rotations"),
        Op::LoadHours { .. } => Some("it sets the same clock, and only during a restore"),
        _ => None,
    }
}

/// Invents values that are likely to refer to existing records.
struct Values<'a> {
    rng: &'a mut TestRng,
    /// IDs of the keys, and of other recent requests.
    ids: Vec<RequestId>,
    /// Number of variants of [`Op`].
    op_count: usize,
}

impl Values<'_> {
    fn below(&mut self, limit: usize) -> usize {
        self.rng.next_u32() as usize % limit
    }
}

macro_rules! small_numbers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.visit_u8([0, 1, 1, 1, 2, 2, 3][self.below(7)])
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Values<'_> {
    type Error = Error;

    small_numbers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_i64);

    serde::forward_to_deserialize_any! {
        i8 i16 i32 f32 f64 char str string unit unit_struct identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(["a", "a", "b"][self.below(3)])
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.below(2) == 0)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let index = self.below(self.ids.len());
        visitor.visit_u128(self.ids[index])
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(&sealed(1, 0))
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.below(2) {
            0 => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.below(2);
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.below(2);
        visitor.visit_map(Items(self, 2 * length))
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        SeqAccessDeserializer::new(Items(self, length)).deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &str,
        variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if name == "Op" {
            self.op_count = variants.len();
        }
        let variant = self.below(variants.len());
        visitor.visit_enum(Items(self, variant))
    }
}

/// A number of further values, or the index of a variant.
struct Items<'a, 'b>(&'a mut Values<'b>, usize);

impl<'de> SeqAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let Some(remaining) = self.1.checked_sub(1) else {
            return Ok(None);
        };
        self.1 = remaining;
        seed.deserialize(&mut *self.0).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn next_key_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        Ok(self.next_element_seed(seed)?.expect("a value"))
    }
}

impl<'de> EnumAccess<'de> for Items<'_, '_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self), Error> {
        let index = U32Deserializer::new(self.1.try_into().expect("an index"));
        Ok((seed.deserialize(index)?, self))
    }
}

impl<'de> VariantAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(fields.len(), visitor)
    }
}

/// Applies `op`, and checks the digest and the revision. Returns whether the digest has changed.
fn check(state: &mut State, id: RequestId, op: &Op) -> bool {
    let before = state.clone();
    state.apply(&command(&[proposal(id, op.clone())]));

    // A restore ends only if it has loaded the file's `content_digest`. It also loads the clock.
    let [old, new] = [&before, &*state].map(State::for_snapshot);
    let has_other_records =
        (old.content_digest(), old.key_location()) != (new.content_digest(), new.key_location());
    let has_other_digest = before.restored_digest() != state.restored_digest();
    assert_eq!(has_other_digest, has_other_records, "{op:?}");
    assert!(
        old.hours() == new.hours() || has_other_digest || reason_to_ignore(op).is_some(),
        "{op:?}"
    );

    assert_eq!(new.restored_digest(), state.restored_digest(), "{op:?}");
    assert!(
        !has_other_digest || before.restored_revision() != state.restored_revision(),
        "{op:?}"
    );
    has_other_digest
}

#[test]
fn every_change_of_what_a_restore_yields_changes_the_digest() {
    let mut runner = TestRunner::deterministic();
    let (mut tried, mut effective, mut op_count) = (HashSet::new(), HashSet::new(), 0);

    for _ in 0..200 {
        let mut state = State::default();
        let history = proposals().new_tree(&mut runner).expect("a history");
        for step in history.current() {
            check(&mut state, step.request_id, &step.op);
        }

        for id in 1000..1400 {
            let current = state.keys_from("").map(|(_, key)| key.request_id);
            let removed = state.removed_keys_of("a").map(|(id, _)| id);
            let ids = current.chain(removed).chain([1]).collect();
            let mut values = Values {
                rng: runner.rng(),
                ids,
                op_count,
            };

            // Drawn keys are rarely valid, so create some.
            let op = match id % 40 {
                0 => Op::CreateKey {
                    name: "a".to_owned(),
                    record: key(1, 0),
                },
                _ => Op::deserialize(&mut values).expect("an operation"),
            };
            op_count = values.op_count;
            tried.insert(discriminant(&op));
            if check(&mut state, id, &op) {
                effective.insert(discriminant(&op));
            }
        }
    }

    eprintln!(
        "{} of {op_count} operations have changed the digest",
        effective.len()
    );
    assert_eq!(tried.len(), op_count);
    assert!(effective.len() >= 30, "{}", effective.len());
}
