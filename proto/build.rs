//! Generates the messages and services from `proto/` with a compiler written in Rust, so that `protoc` is not needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = [
        "admin",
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
    // Payloads stay reference-counted slices of the receive buffer.
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .compile_fds(descriptors)?;
    Ok(())
}
