//! Quantitative studies built from the simulator's parts: failure detection time ([`detect`]), load balance
//! ([`balance`]), planning cost ([`planning`]), scaling with the number of nodes ([`scale`]), and the
//! accuracy of staleness estimates ([`staleness`]).

pub mod balance;
pub mod detect;
pub mod planning;
pub mod popularity;
pub mod scale;
pub mod staleness;
