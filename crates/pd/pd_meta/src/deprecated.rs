//! Former names of public methods, kept as hidden, deprecated aliases.

use engine_traits::KvEngine;

use crate::meta_store::EngineMetaStore;

impl<E: KvEngine> EngineMetaStore<E> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_prefix`")]
    pub fn behind(engine: E, outer: &'static [u8]) -> Self {
        Self::with_prefix(engine, outer)
    }
}
