package startup

// CommandCluster is the default cluster name of `stele node`. It cannot change: a node with an empty
// directory must still join the cluster that the same command line has founded, and find its archive.
const CommandCluster = "example"
