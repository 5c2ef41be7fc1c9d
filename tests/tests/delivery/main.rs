//! The product as it is released: its interface, its manual, packages, images and upgrades.

mod images;
mod interface;
mod manual;
mod packages;
mod releases;
mod systemd;
mod upgrade;
