package storage

// defaultOpenFiles returns the size of the handle cache for a process that may
// have limit files open. Three quarters are left to the host program, to
// connections and to the metadata database.
func defaultOpenFiles(limit uint64) int { return int(min(max(limit/4, 8), 16384)) }

// assumedFileLimit stands in for RLIMIT_NOFILE where that is not available.
const assumedFileLimit = 4096
