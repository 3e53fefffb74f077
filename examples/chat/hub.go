package main

// This file lets the followers of a process share one watch. Copy it together with streams.go.
//
// The watch is only a shortcut. Whenever a follower may have missed something, the hub closes its queue, and
// the follower reads from the store. It therefore never depends on how much history the store keeps for watches.

import (
	"context"
	"errors"
	"log/slog"
	"path"
	"sync"
	"time"

	"github.com/stelelog/stele"
)

const (
	queueLength = 64               // messages that may wait for one follower
	catchUpPage = 100              // messages that a follower reads from the store at once
	readTimeout = 5 * time.Second  // for one such read
	heartbeat   = 15 * time.Second // well below the 60 s after which nginx closes a silent response
)

// A Hub passes new messages to the followers of their streams. It is safe for concurrent use.
type Hub struct {
	streams *Streams

	mu     sync.Mutex
	queues map[string]map[chan Message]bool // by the prefix of their stream
}

// NewHub returns a hub. Followers get no new messages until you call Run.
func NewHub(streams *Streams) *Hub {
	return &Hub{streams: streams, queues: map[string]map[chan Message]bool{}}
}

// Run watches all streams until ctx ends or the node closes. After any other error, it starts again.
func (h *Hub) Run(ctx context.Context) {
	defer h.dropAll()
	for ; ; time.Sleep(time.Second) {
		err := h.watch(ctx)
		if ctx.Err() != nil || errors.Is(err, stele.ErrClosed) {
			return
		}
		slog.Warn("the watch of the streams starts again", "error", err)
	}
}

// watch passes on the changes from now on, until an error occurs.
func (h *Hub) watch(ctx context.Context) error {
	revision, err := h.streams.store.Revision(ctx)
	h.dropAll() // the followers read what was written before that revision, or get the error too
	if err != nil {
		return err
	}

	for change, err := range h.streams.store.Watch(ctx, streamsPrefix, revision) {
		if err != nil {
			return err
		}

		for _, event := range change.Events {
			switch prefix, name := path.Split(event.Key); {
			case name == headName && event.Deleted:
				h.dropStream(prefix)
			case name != headName && !event.Deleted:
				h.publish(prefix, messageOf(event.Entry))
			}
		}
	}
	return nil
}

// Follow calls send with the messages after an ID, once and in order. It returns ErrGone, or the error of
// send, ctx or the store. After any error but ErrGone, you can continue from the last message on any node.
//
// The first call of send comes as soon as the ID has been checked, and later ones at least every 15 s. These
// calls may have no messages. A slow send delays only its own follower. It must not modify the values.
func (h *Hub) Follow(ctx context.Context, stream string, after ID, send func([]Message) error) error {
	f := &follower{stream: stream, last: after, send: send}
	for {
		// Subscribe first, so that no message falls between the store and the queue.
		queue := h.subscribe(prefixOf(stream))
		err := f.readStore(ctx, h.streams)
		if err == nil {
			err = f.readQueue(ctx, queue)
		}

		h.unsubscribe(prefixOf(stream), queue)
		if err != nil {
			return err
		}
	}
}

// A follower is the state of one call of Follow.
type follower struct {
	stream string
	last   ID
	send   func([]Message) error
}

// readStore sends the messages that are already stored.
func (f *follower) readStore(ctx context.Context, streams *Streams) error {
	for {
		read, cancel := context.WithTimeout(ctx, readTimeout)
		messages, err := streams.After(read, f.stream, f.last, catchUpPage)
		cancel()
		if err != nil {
			return err
		}

		if len(messages) > 0 {
			f.last = messages[len(messages)-1].ID
		}
		if err := f.send(messages); err != nil || len(messages) < catchUpPage {
			return err
		}
	}
}

// readQueue sends new messages. It returns nil if the follower must read the store again.
func (f *follower) readQueue(ctx context.Context, queue <-chan Message) (err error) {
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()

	for err == nil {
		select {
		case message, open := <-queue:
			if open && !message.ID.IsAfter(f.last) {
				continue // it was read from the store
			}
			if !open || message.Previous != f.last {
				return nil
			}

			f.last = message.ID
			err = f.send([]Message{message})
		case <-beat.C:
			err = f.send(nil)
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return err
}

func (h *Hub) subscribe(prefix string) chan Message {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.queues[prefix] == nil {
		h.queues[prefix] = map[chan Message]bool{}
	}
	queue := make(chan Message, queueLength)
	h.queues[prefix][queue] = true
	return queue
}

func (h *Hub) unsubscribe(prefix string, queue chan Message) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropLocked(prefix, queue)
}

// publish never waits. It drops a follower whose queue is full.
func (h *Hub) publish(prefix string, message Message) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for queue := range h.queues[prefix] {
		select {
		case queue <- message:
		default:
			h.dropLocked(prefix, queue)
		}
	}
}

func (h *Hub) dropStream(prefix string) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for queue := range h.queues[prefix] {
		h.dropLocked(prefix, queue)
	}
}

func (h *Hub) dropAll() {
	h.mu.Lock()
	defer h.mu.Unlock()

	for prefix, queues := range h.queues {
		for queue := range queues {
			h.dropLocked(prefix, queue)
		}
	}
}

// dropLocked closes a queue, unless it was dropped before.
func (h *Hub) dropLocked(prefix string, queue chan Message) {
	if !h.queues[prefix][queue] {
		return
	}

	close(queue)
	delete(h.queues[prefix], queue)
	if len(h.queues[prefix]) == 0 {
		delete(h.queues, prefix)
	}
}
