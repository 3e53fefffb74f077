package peers

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

const (
	// replacedInterval is the pause between a client's checks for another cluster.
	replacedInterval = 5 * time.Second
	// replacedSightings is the number of checks that must find one. A single check would not do: when
	// a network heals, the other cluster may respond a few seconds before the client's own.
	replacedSightings = 4
)

// WaitReplaced waits until no member responds, while a cluster with the same name and another ID does.
// It returns that cluster's addresses, or nil if ctx ends or the client is fenced. Probe must run.
//
// Silence alone never counts, since the members may return with their data.
func (c *Client) WaitReplaced(ctx context.Context) []string {
	sightings := 0
	for clock.Sleep(ctx, replacedInterval, nil) == nil && c.net.Fenced() == nil {
		// A quiet client has asked nobody, so it has missed no response. That also holds until its next check.
		isQuiet := c.net.Quiet.Quiet()
		lost := !c.net.responded.Swap(isQuiet) && !isQuiet
		c.lost.Store(lost)
		if !lost {
			sightings = 0
			continue
		}

		addrs := slices.Concat(c.addrs, c.net.Addrs())
		slices.Sort(addrs)
		others := c.net.OtherCluster(ctx, slices.Compact(addrs))
		if len(others) == 0 || c.net.responded.Load() {
			continue
		}

		sightings++
		if sightings == replacedSightings {
			return others
		}
	}
	return nil
}

// NameAt is Network.NameAt for a client. While no member responds, the client expects no particular
// name, as before it connected. Other nodes may have the addresses by now, and TLS would reject them
// before they could state their cluster.
func (c *Client) NameAt(addr string) string {
	if c.lost.Load() {
		return ""
	}
	return c.net.NameAt(addr)
}
