//! Macros shared by the RPC tests.

/// The response, which must have a header without error.
macro_rules! granted {
    ($world:expr, $response:expr) => {{
        let response = $response.unwrap();
        assert!(!response.get_header().has_error(), "{response:?}");
        assert_eq!(response.get_header().get_cluster_id(), $world.cluster_id);
        response
    }};
}

/// The error of a response's header, which must have one.
macro_rules! rejected {
    ($response:expr) => {{
        let response = $response.unwrap();
        assert!(response.get_header().has_error(), "{response:?}");
        let error = response.get_header().get_error();
        (error.get_field_type(), error.get_message().to_owned())
    }};
}

/// A request with this header and these fields.
macro_rules! request {
    ($world:expr, $kind:ty $(, $setter:ident($value:expr))* $(,)?) => {{
        let mut request = <$kind>::default();
        request.set_header($world.header());
        $(request.$setter($value);)*
        request
    }};
}
