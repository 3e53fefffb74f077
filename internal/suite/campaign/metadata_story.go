//go:build unix

package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"
)

// metadataStory measures the pause of metadata writes when their leader is stopped in good order,
// and when it is killed. The node stays down until the others write again.
func metadataStory(ctx context.Context, c *campaign) error {
	w := &metadataWriters{cluster: c.cluster}
	writing, stop := context.WithCancel(ctx)
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	for _, i := range c.cluster.members() {
		writers.Go(func() { w.write(writing, i) })
	}

	for _, way := range []struct {
		name string
		stop func(*node) error
	}{
		{"do nothing to", func(*node) error { return wait(ctx, settle) }},
		{"stop", (*node).stop},
		{"kill -9", func(n *node) error { n.kill(); return nil }},
	} {
		var pauses []float64
		for range c.times {
			err := c.step(ctx, way.name+" the leader of the metadata", func(ctx context.Context) error {
				leader, _, err := c.cluster.leader(ctx)
				if err != nil {
					return err
				}
				pause, err := w.pauseOf(ctx, func() error { return way.stop(c.cluster.nodes[leader]) })
				if err != nil {
					return err
				}
				pauses = append(pauses, pause.Seconds())
				return c.comeBack(ctx, leader)
			})
			if err != nil {
				return err
			}
		}

		fmt.Printf("campaign: %s the leader: metadata writes paused for %s\n", way.name, spread(pauses))
	}
	return nil
}

// metadataWriters change a topic's retention through every node, one call after the other.
type metadataWriters struct {
	cluster *cluster

	mu      sync.Mutex
	acked   time.Time     // of the last acknowledgement
	longest time.Duration // between two acknowledgements
	begun   time.Time     // the latest beginning of a write that was acknowledged
}

func (w *metadataWriters) write(ctx context.Context, node int) {
	const neverReached = 1 << 50 // bytes
	url := "http://" + w.cluster.nodes[node].http + "/topics/" + topicName + "/retention"
	for n := 0; wait(ctx, pulseEvery) == nil; n++ {
		body := fmt.Sprintf(`{"keep_bytes": %d}`, neverReached+int64(n))
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, url, strings.NewReader(body))
		if err != nil {
			return // pauseOf reports that nothing is written
		}
		begun := time.Now()
		answer, err := w.cluster.http.Do(req)
		if err != nil {
			continue
		}
		_, _ = io.Copy(io.Discard, answer.Body) // so that the connection is kept
		answer.Body.Close()
		if answer.StatusCode == http.StatusOK {
			w.acknowledged(begun)
		}
	}
}

func (w *metadataWriters) acknowledged(begun time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.longest = max(w.longest, time.Since(w.acked))
	w.acked = time.Now()
	if begun.After(w.begun) {
		w.begun = begun
	}
}

// pauseOf returns the longest time without an acknowledgement, from before fault until a write
// that began after it has succeeded.
func (w *metadataWriters) pauseOf(ctx context.Context, fault func() error) (time.Duration, error) {
	if err := w.awaitWrite(ctx); err != nil {
		return 0, err
	}
	w.mu.Lock()
	w.longest = 0
	w.mu.Unlock()
	if err := fault(); err != nil {
		return 0, err
	}
	err := w.awaitWrite(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.longest, err
}

// awaitWrite waits for the success of a write that begins from now on.
func (w *metadataWriters) awaitWrite(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, serveBound)
	defer cancel()
	for now := time.Now(); ; {
		w.mu.Lock()
		written := w.begun.After(now)
		w.mu.Unlock()
		if written {
			return nil
		}
		if err := wait(ctx, pulseEvery); err != nil {
			return fmt.Errorf("no write to the metadata succeeds: %w", err)
		}
	}
}
