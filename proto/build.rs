//! Generates the messages and services from `proto/` with a compiler written in Rust, so that `protoc` is not needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = [
        "admin",
        "origins",
        "pages",
        "peer",
        "segment",
        "slots",
        "state",
        "succession",
        "values",
    ]
    .map(|name| format!("pg_quorum/v1/{name}.proto"));
    let descriptors = protox::compile(&files, ["proto"])?;
    let hide = |builder: tonic_prost_build::Builder, name| builder.type_attribute(name, "#[doc(hidden)]");
    let builder = ["CoalesceRequest", "CoalesceReply", "Origin", "OriginChunk"]
        .into_iter()
        .fold(tonic_prost_build::configure(), hide);
    // Payloads stay reference-counted slices of the receive buffer.
    builder.bytes(".").btree_map(".").compile_fds(descriptors)?;
    Ok(())
}
