//go:build integration

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const loadPatience = 2 * time.Minute

var loadRooms = []string{"red", "green"}

// A load has a writer on each node in each room, and followers that keep changing nodes.
// Like clients behind a load balancer, they try the next node after any error.
type load struct {
	t     *testing.T
	nodes []client

	stopping atomic.Bool
	acked    atomic.Int64
	writing  sync.WaitGroup
	reading  sync.WaitGroup

	mu       sync.Mutex
	written  map[string][]string   // by room
	received map[string][][]string // by room, for each follower
}

func startLoad(t *testing.T, nodes []client) *load {
	l := &load{
		t:        t,
		nodes:    nodes,
		written:  map[string][]string{},
		received: map[string][][]string{},
	}
	for _, room := range loadRooms {
		for i := range nodes {
			l.writing.Go(func() { l.write(room, i) })
		}
	}
	l.addFollowers()

	t.Cleanup(l.writing.Wait)
	t.Cleanup(l.reading.Wait)
	return l
}

func (l *load) addFollowers() {
	for _, room := range loadRooms {
		for i := range l.nodes {
			l.reading.Go(func() { l.follow(room, i) })
		}
	}
}

// anywhere repeats a call on one node after another. It returns false if the test has ended or failed.
func (l *load) anywhere(first int, call func(context.Context, client) error) bool {
	deadline := time.Now().Add(loadPatience)
	for i := first; l.t.Context().Err() == nil; i++ {
		ctx, cancel := context.WithTimeout(l.t.Context(), 7*time.Second)
		err := call(ctx, l.nodes[i%len(l.nodes)])
		cancel()
		if err == nil {
			return true
		}

		failure, responded := errors.AsType[*statusError](err)
		refused := errors.Is(err, errGoneEvent) || (responded && failure.status < http.StatusInternalServerError)
		if refused || time.Now().After(deadline) {
			return assert.NoError(l.t, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
	return false
}

func (l *load) post(room string, node int, text string) bool {
	ok := l.anywhere(node, func(ctx context.Context, c client) error {
		_, err := c.post(ctx, room, text, text)
		return err
	})

	l.mu.Lock()
	defer l.mu.Unlock()
	l.written[room] = append(l.written[room], text)
	return ok
}

func (l *load) write(room string, node int) {
	for i := 0; !l.stopping.Load() && l.post(room, node, fmt.Sprint(node, "/", i)); i++ {
		l.acked.Add(1)
		time.Sleep(100 * time.Millisecond)
	}
}

// follow reads all pages, and then the events up to the message "end". It changes nodes after a few messages.
func (l *load) follow(room string, node int) {
	var texts []string
	var lastID string
	readPages := func(ctx context.Context, c client) error {
		newest, err := c.page(ctx, room, "")
		if err != nil {
			return err
		}
		lastID = newest.last
		texts, err = c.history(ctx, room, lastID)
		return err
	}

	ended := func() bool { return len(texts) > 0 && texts[len(texts)-1] == "end" }
	readEvents := func(ctx context.Context, c client) error {
		events, err := c.follow(ctx, room, lastID)
		if err != nil {
			return err
		}
		defer events.body.Close()

		for i := 0; i < 17 && !ended(); i++ {
			text, err := events.next()
			if err != nil {
				return err
			}
			texts = append(texts, text)
			lastID = events.lastID
		}
		return nil
	}

	for ok := l.anywhere(node, readPages); ok && !ended(); node++ {
		ok = l.anywhere(node, readEvents)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.received[room] = append(l.received[room], texts)
}

// progress waits for n more messages.
func (l *load) progress(n int64) {
	l.t.Helper()
	goal := l.acked.Load() + n
	require.Eventually(l.t, func() bool { return l.acked.Load() >= goal }, loadPatience, 50*time.Millisecond)
}

// check ends the load. Each room must have each message once, and every follower must have the same sequence.
func (l *load) check() {
	l.stopping.Store(true)
	l.writing.Wait()
	for _, room := range loadRooms {
		require.True(l.t, l.post(room, 0, "end"))
	}
	l.reading.Wait()

	for _, room := range loadRooms {
		var stored []string
		require.True(l.t, l.anywhere(0, func(ctx context.Context, c client) (err error) {
			stored, err = c.history(ctx, room, "")
			return err
		}))
		require.ElementsMatch(l.t, l.written[room], stored)

		require.NotEmpty(l.t, l.received[room])
		for _, texts := range l.received[room] {
			require.Equal(l.t, stored, texts)
		}
		l.t.Logf("%s: %d messages, %d followers", room, len(stored), len(l.received[room]))
	}
}
