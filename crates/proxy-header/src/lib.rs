//! The signed header with which a gateway passes a client on to a server.
