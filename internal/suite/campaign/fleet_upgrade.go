//go:build unix

package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stelelog/stele/metastore"
)

const fleetUpgradeName = "fleet-upgrade"

// foundFleet makes all nodes disposable, and creates the cluster from three of the earlier release.
func (c *campaign) foundFleet(ctx context.Context) error {
	for _, n := range c.cluster.nodes {
		n.command = slices.Concat(n.joins, []string{"-disposable", "-stop-wait", changeBound.String()})
	}

	var addrs []string
	for _, i := range c.cluster.members() {
		addrs = append(addrs, c.cluster.nodes[i].addr)
	}
	for _, i := range c.cluster.members() {
		n := c.cluster.nodes[i]
		n.runs(c.cluster.binary, c.old)
		n.command[slices.Index(n.command, "-join")+1] = strings.Join(addrs, ",") // a bootstrap waits for every address
		if err := n.start(); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(ctx, serveBound)
	defer cancel()
	return c.cluster.ask(ctx, http.MethodPost, "/bootstrap", nil)
}

// fleetUpgradeStory deploys this build with the old cluster version, rolls it back, and deploys it without a limit.
func fleetUpgradeStory(ctx context.Context, c *campaign) error {
	u := &upgrade{c, 0}
	next := c.nodes
	for _, d := range []struct {
		what    string
		binary  string
		flags   []string
		version uint64
	}{
		{"upgrade with -max-version", c.cluster.binary, []string{"-max-version", fmt.Sprint(c.oldVersion)}, c.oldVersion},
		{"back to the earlier release", c.old, nil, c.oldVersion},
		{"upgrade", c.cluster.binary, nil, metastore.NewestVersion},
	} {
		var added, old []int
		var stopping []string
		for _, i := range c.cluster.members() {
			n := c.cluster.nodes[next]
			n.runs(c.cluster.binary, d.binary)
			n.command = append(n.command, d.flags...)

			added = append(added, next)
			old = append(old, i)
			stopping = append(stopping, c.cluster.nodes[i].name)
			next++
		}

		if err := c.inGoodOrder(ctx, d.what, stopping, func(ctx context.Context) error { return u.rollOut(ctx, old, added) }); err != nil {
			return err
		}

		done := func(s *clusterState) bool { return s.Version == d.version && len(s.Members) == c.nodes && s.settled() }
		if err := c.graceUntil(ctx, fmt.Sprintf("only the new nodes are members, with version %d", d.version), done); err != nil {
			return err
		}
	}
	return nil
}

// rollOut signals an old node whenever a new one is in sync. Like Kubernetes, it goes on while the old one stops.
func (u *upgrade) rollOut(ctx context.Context, old, added []int) error {
	for k, i := range added {
		if err := u.startInSync(ctx, i); err != nil {
			return err
		}

		u.topics++
		if err := u.createTopic(ctx, i, fmt.Sprint("upgrade-", u.topics)); err != nil {
			return err
		}
		if err := u.cluster.nodes[old[k]].signal(syscall.SIGTERM); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(ctx, changeBound+stopBound)
	defer cancel()
	for _, i := range old {
		n := u.cluster.nodes[i]
		if err := u.goneWith(ctx, n, 0); err != nil {
			return err
		}
		if err := os.RemoveAll(n.dir); err != nil {
			return err
		}
	}
	return nil
}

// startInSync starts a new node, and waits until it passes its startup probe.
func (c *campaign) startInSync(ctx context.Context, i int) error {
	n := c.cluster.nodes[i]
	if err := n.start(); err != nil {
		return err
	}

	bound, cancel := context.WithTimeout(ctx, changeBound)
	defer cancel()
	for {
		err := c.cluster.get(ctx, i, "/in-sync", nil)
		if err == nil {
			return c.takenIn(ctx, []int{i})
		}
		if wait(bound, 200*time.Millisecond) != nil {
			return fmt.Errorf("node %s is not in sync: %w", n.name, err)
		}
	}
}
