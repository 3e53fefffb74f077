package membership

import (
	"cmp"
	"crypto/rand"
	"time"

	"github.com/stelelog/stele/internal/zapslog"
	"github.com/stelelog/stele/metastore"
)

// This file holds what the drivers do about dependencies that their configuration leaves out.

func (c *GenesisConfig) defaultDependencies() {
	c.Logger = cmp.Or(c.Logger, zapslog.Default())
	c.Random = orSystemRandom(c.Random)
}

func (c *JoinerConfig) defaultDependencies() {
	c.Logger = cmp.Or(c.Logger, zapslog.Default())
	c.Newest = cmp.Or(c.Newest, metastore.NewestCommand)
}

func (c *HeartbeaterConfig) defaultDependencies() {
	c.Logger = cmp.Or(c.Logger, zapslog.Default())
	c.Says.Newest = cmp.Or(c.Says.Newest, metastore.NewestCommand)
}

func (c *PromoterConfig) defaultDependencies() {
	c.Logger = cmp.Or(c.Logger, zapslog.Default())
	c.Says.Newest = cmp.Or(c.Says.Newest, metastore.NewestCommand)
}

func (c *StewardConfig) defaultDependencies() {
	c.Logger = cmp.Or(c.Logger, zapslog.Default())
	c.Random = orSystemRandom(c.Random)
	c.Newest = cmp.Or(c.Newest, metastore.NewestCommand)
	c.Tick = cmp.Or(c.Tick, 50*time.Millisecond) // as for raftlog.Config.Tick
	if c.Backlog == nil {
		c.Backlog = func() (bool, uint64) { return true, 0 } // nothing to wait for
	}
}

func orSystemRandom(random func([]byte)) func([]byte) {
	if random == nil {
		return func(p []byte) { _, _ = rand.Read(p) } // never fails
	}
	return random
}

// required returns a *ConfigError for a dependency that has no default and is not set.
func required(field string, set bool) error {
	if !set {
		return &ConfigError{field, nil, "a value, because it has no default"}
	}
	return nil
}

func (c *GenesisConfig) checkDependencies() error {
	return cmp.Or(required("Save", c.Save != nil), required("Caller", c.Caller != nil))
}

func (c *JoinerConfig) checkDependencies() error { return required("Caller", c.Caller != nil) }

func (c *StewardConfig) checkDependencies() error {
	return cmp.Or(required("Meta", c.Meta != nil), required("Group", c.Group != nil), required("Caller", c.Caller != nil))
}

func (l *ToLeader) checkDependencies() error {
	return cmp.Or(required("Leader", l.Leader != nil), required("Here", l.Here != nil), required("Caller", l.Caller != nil))
}
