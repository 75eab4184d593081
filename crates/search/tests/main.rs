//! The tests of this folder. They are one binary, because each binary would compile and link the
//! same generic code again.

mod auto_cmaes;
mod bohb;
mod cmaes;
mod fronts;
mod gp;
mod models;
mod no_repeats;
mod population;
mod prediction_intervals;
mod suggestions;
mod test_functions;
