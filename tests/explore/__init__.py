"""A search of all short sequences of operations for violations of docs/specification/guarantees.md: `make explore`.

shapes              the stacks that sequences start from      to add one, add it to SHAPES, or an option to OPTIONS
operations          what users and hosts do                   to add one, decorate it with @operation
release_operations  those around a failed release
rare_operations     those that only the simulator offers
paths               those that block the paths between nodes, and the world in which nodes probe them
witness             what is true, judged by the programs and the commits alone
checks/             one module for each guarantee             to add one, add its class to CHECKS
data/               the operations and the world of guarantee 7
hints/              the problems of one server                to add one, decorate a story with @story
twins               guarantee 10: each history with and without an event from `neighbours`
run                 one sequence: its steps, and what users asked for
journal             the past of a run, by which allowances end
search              enumerates sequences, and shares their prefixes
world               the cluster as seen from outside, implemented by `simulated` and by `real`
"""
