//! Tests of the steps in the simulated cluster. The module `every_step` checks the rules that apply
//! to all steps. The other modules check specific rules.

mod addons;
mod drain;
mod engine;
mod etcd;
mod etcd_data;
mod every_step;
mod gates;
mod harness;
mod joining;
mod late_edits;
mod maintenance;
mod node_proof;
mod out_of_service;
mod power_cuts;
mod preparations;
mod protection;
mod pruning;
mod recovery;
mod redeploy;
mod releases;
mod repairs;
mod run_hooks;
mod shortcuts;
mod sparing;
mod undo;
