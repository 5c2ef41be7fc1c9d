//! Managed databases: the supervisor, the gateway, the API and Kubernetes.

mod admission;
mod catalog;
mod computes;
mod console;
mod databases;
mod drivers;
mod gateway;
mod http_api;
mod isolation;
mod kubelet;
mod kubernetes;
mod life;
mod simulated_operator;
