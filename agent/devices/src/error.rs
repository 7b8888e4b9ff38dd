//! The error type of device allocation.

skiff_types::message_error! {
    /// A device could not be allocated, prepared or released. The message becomes a pod event.
    DeviceError
}
