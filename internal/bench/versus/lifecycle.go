package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// startRounds is the number of clusters in a run of the mode start. The median leaves out the
// first, which pays for loading the program.
const startRounds = 3

// starts measures the time until the first write of a new cluster, and of the same cluster after
// all of its nodes have stopped.
func (r *run) starts(ctx context.Context) error {
	root := r.dir
	defer func() { r.dir = root }()

	times := map[string][]float64{}
	timed := func(name string, step func(context.Context) error) error {
		began := time.Now()
		if err := step(ctx); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		times[name] = append(times[name], milliseconds(time.Since(began)))
		return nil
	}
	stop := func(context.Context) error { return r.stop() }

	for round := range startRounds {
		if err := r.stop(); err != nil {
			return err
		}
		r.dir = filepath.Join(root, fmt.Sprint("round-", round))
		if err := os.Mkdir(r.dir, 0o755); err != nil {
			return err
		}

		if err := timed("new_ms", r.startAndWrite); err != nil {
			return err
		}
		if err := timed("close_ms", stop); err != nil {
			return err
		}
		if err := timed("reopened_ms", r.startAndWrite); err != nil {
			return err
		}
	}

	for name, values := range times {
		slices.Sort(values)
		r.Extra[name] = values[len(values)/2]
	}
	r.Ops = startRounds
	return nil
}

func (r *run) startAndWrite(ctx context.Context) error {
	if err := r.start(ctx); err != nil {
		return err
	}
	return r.firstWrite(ctx)
}

// A Resizer adds and removes nodes.
type Resizer interface {
	// AddNodes starts nodes in dir, and returns once they vote and have their copies.
	AddNodes(ctx context.Context, dir string, n int) error
	// RemoveLastNode returns once the node that was added last is no longer a member.
	RemoveLastNode(ctx context.Context) error
	// Reopen closes all nodes, calls closed, and starts them again, each with the settings that it had.
	Reopen(ctx context.Context, closed func()) error
}

// resize measures the growth from one node to three, and the addition and removal of a fourth node. Stele
// gives that node no replica, because the one partition has three.
func (r *run) resize(ctx context.Context) error {
	resizer, err := as[Resizer](r.subject)
	if err != nil {
		return err
	}
	if err := r.growToThree(ctx, resizer); err != nil {
		return err
	}

	began := time.Now()
	if err := resizer.AddNodes(ctx, r.dir, 1); err != nil {
		return fmt.Errorf("add a fourth node: %w", err)
	}
	r.Extra["join_ms"] = milliseconds(time.Since(began))

	began = time.Now()
	if err := resizer.RemoveLastNode(ctx); err != nil {
		return fmt.Errorf("remove: %w", err)
	}
	r.Extra["remove_ms"] = milliseconds(time.Since(began))

	r.Ops = 1
	return r.firstWrite(ctx)
}

// grown measures the growth from one node to three while no program waits for it, and then the time
// until the first write after all three have stopped.
func (r *run) grown(ctx context.Context) error {
	resizer, err := as[Resizer](r.subject)
	if err != nil {
		return err
	}
	if err := r.growToThree(ctx, resizer); err != nil {
		return err
	}

	var times []float64
	for range startRounds {
		var began time.Time
		if err := resizer.Reopen(ctx, func() { began = time.Now() }); err != nil {
			return fmt.Errorf("reopen: %w", err)
		}
		if err := r.firstWrite(ctx); err != nil {
			return err
		}
		times = append(times, milliseconds(time.Since(began)))
	}

	slices.Sort(times)
	r.Extra["reopened_ms"] = times[len(times)/2]
	r.Ops = startRounds
	return nil
}

// growToThree writes to a single node, and measures the addition of two more.
func (r *run) growToThree(ctx context.Context, resizer Resizer) error {
	if err := r.firstWrite(ctx); err != nil {
		return err
	}

	began := time.Now()
	if err := resizer.AddNodes(ctx, r.dir, 2); err != nil {
		return fmt.Errorf("grow: %w", err)
	}
	r.Extra["grow_ms"] = milliseconds(time.Since(began))
	return nil
}

// newNodeAddresses creates the directory of a node that joins, and returns it with n free addresses.
func newNodeAddresses(root string, node, n int) (dir string, addrs []string, err error) {
	home := filepath.Join(root, "joiner-"+nodeName(node))
	if err := os.Mkdir(home, 0o755); err != nil {
		return "", nil, err
	}

	addrs, err = addresses(home, n)
	return filepath.Join(home, "data"), addrs, err
}
