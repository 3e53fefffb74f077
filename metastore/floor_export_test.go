package metastore

// WithoutFloor makes a store act like release 0.12.0, which leaves the cluster version to its caller.
func WithoutFloor(c *Config) { c.floor = firstVersion }
