//! A service whose type is erased, so that the generated code registers its methods only once for
//! all implementations. `build.rs` uses it in every `create_…` function.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, PoisonError};

/// A boxed service that can be cloned. gRPC clones it for each method and thread, at startup.
pub(crate) struct Boxed<T: ?Sized> {
    service: Box<T>,
    clone: Arc<dyn Fn() -> Box<T> + Send + Sync>,
}

impl<T: ?Sized + 'static> Boxed<T> {
    /// Boxes `service`. `erase` is the coercion to the trait object.
    pub(crate) fn new<S: Clone + Send + 'static>(service: S, erase: fn(Box<S>) -> Box<T>) -> Self {
        // A service need not be `Sync`.
        let original = Mutex::new(service);
        let clone = move || {
            let original = original.lock().unwrap_or_else(PoisonError::into_inner);
            erase(Box::new(original.clone()))
        };
        Boxed {
            service: clone(),
            clone: Arc::new(clone),
        }
    }
}

impl<T: ?Sized> Clone for Boxed<T> {
    fn clone(&self) -> Self {
        Boxed {
            service: (self.clone)(),
            clone: self.clone.clone(),
        }
    }
}

impl<T: ?Sized> Deref for Boxed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.service
    }
}

impl<T: ?Sized> DerefMut for Boxed<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.service
    }
}
