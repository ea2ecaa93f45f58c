//! Tests the path from a node's log to Kibana. Its containers are not available here, so the tests
//! use real nodes, a real shipper, and a real Elasticsearch with the templates that the profile
//! `elk` installs. They run every panel's query from the dashboard file. The files of Filebeat,
//! Logstash and Kibana are checked against grammars, known keys and each other.
//!
//! Needs root, and what `make tools` installs.

mod engine;
mod fake;
mod filebeat;
mod files;
mod jobs;
mod ledger;
mod panels;
mod proof;
mod smoke;
