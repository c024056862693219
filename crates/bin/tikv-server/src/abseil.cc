// The C++ side of abseil.rs. Each distribution gives abseil another inline namespace, so only a
// compiler knows the name of the symbol.

#include <absl/synchronization/mutex.h>

extern "C" void tikv_abseil_ignore_lock_order() {
    absl::SetMutexDeadlockDetectionMode(absl::OnDeadlockCycle::kIgnore);
}
