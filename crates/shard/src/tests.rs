//! The rules of a shard, each on three replicas whose log the test controls.

mod archives;
mod caches;
mod homes;
mod jobs;
mod keys;
mod large;
mod lists;
mod moves;
mod notices;
mod order;
mod postponing;
mod queues;
mod reads;
mod replicas;
mod retries;
mod shipments;
