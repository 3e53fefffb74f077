package main

// This file is the chat's HTTP API. Each room is a stream.

import (
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

const (
	pageLength    = 50   // messages
	maxText       = 4096 // bytes
	maxLabel      = 64   // bytes of a sender's name or an Idempotency-Key
	repeatWindow  = 24 * time.Hour
	callTimeout   = 5 * time.Second
	clientTimeout = 10 * time.Second // for a client to send a message, or to receive a write
)

//go:embed page.html
var pageHTML string

var roomName = regexp.MustCompile(`^[a-z0-9_-]{1,64}$`)

type server struct {
	node    *stele.Node
	running context.Context       // its end closes the event streams, for which a stop would wait
	rooms   atomic.Pointer[rooms] // nil until the store is open
}

type rooms struct {
	streams *Streams
	hub     *Hub
}

// keepRooms opens the store and runs the hub. It returns only when the node has ended, because exiting for
// any other reason would cost the cluster a voter.
func (s *server) keepRooms(cfg kv.Config, keep time.Duration) error {
	ctx := context.Background()
	for ; ; time.Sleep(time.Second) {
		if err := s.node.WaitReady(ctx); err != nil {
			return err // the node was closed or removed, or has failed
		}
		store, err := kv.Open(ctx, s.node, "chat", cfg)
		if err != nil {
			slog.Warn("the store is not open yet", "error", err)
			continue
		}

		streams := NewStreams(store, keep)
		hub := NewHub(streams)
		s.rooms.Store(&rooms{streams: streams, hub: hub})
		hub.Run(ctx)
	}
}

func (s *server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, pageHTML) })
	mux.HandleFunc("GET /ready", s.ready)
	mux.Handle("POST /rooms/{room}/messages", s.inRoom(s.post))
	mux.Handle("GET /rooms/{room}/messages", s.inRoom(s.history))
	mux.Handle("GET /rooms/{room}/events", s.inRoom(s.events))
	mux.Handle("DELETE /rooms/{room}", s.inRoom(s.delete))
	return http.NewCrossOriginProtection().Handler(mux)
}

var errNotOpen = fmt.Errorf("the store is not open yet: %w", stele.ErrRetry)

func (s *server) ready(w http.ResponseWriter, r *http.Request) {
	if s.rooms.Load() != nil {
		s.node.ReadyHandler().ServeHTTP(w, r)
	} else if node := s.node.Readiness(); !node.Ready() {
		respondWithError(w, fmt.Errorf("%s; %w", node.Reason, errNotOpen))
	} else {
		respondWithError(w, errNotOpen)
	}
}

// inRoom checks the room's name and calls handle, which returns an error only before it has begun to respond.
func (s *server) inRoom(handle func(w http.ResponseWriter, r *http.Request, room string) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		room := r.PathValue("room")
		if !roomName.MatchString(room) {
			respondWithError(w, badRequest(fmt.Sprintf("the room is %.70q: want 1 to 64 of a-z 0-9 _ -", room)))
		} else if s.rooms.Load() == nil {
			respondWithError(w, errNotOpen)
		} else if err := handle(w, r, room); err != nil {
			respondWithError(w, err)
		}
	}
}

// A badRequest is the reason for which a request was refused.
type badRequest string

func (b badRequest) Error() string { return string(b) }

var errTooLarge = fmt.Errorf("the message is too large: want at most %d bytes", maxText)

func respondWithError(w http.ResponseWriter, err error) {
	status := stele.HTTPStatus(err)
	switch {
	case errors.As(err, new(badRequest)):
		status = http.StatusBadRequest
	case errors.Is(err, errTooLarge):
		status = http.StatusRequestEntityTooLarge
	case errors.Is(err, ErrGone):
		status = http.StatusGone
	case errors.Is(err, stele.ErrTopicDeleted): // the whole store, until it is restored
		status = http.StatusServiceUnavailable
	}
	http.Error(w, err.Error(), status)
}

// A post is the value of a message.
type post struct {
	From string    `json:"from"`
	Text string    `json:"text"`
	Time time.Time `json:"time"`
}

// post stores the body as a message, and responds with 201 and its ID. After a 5xx or no response, the
// message may have been stored. The client then repeats the request on any node, with the same
// Idempotency-Key and within a day, and gets 200 if the message was stored before.
func (s *server) post(w http.ResponseWriter, r *http.Request, room string) error {
	value, err := readPost(w, r)
	if err != nil {
		return err
	}

	// The key is outside of the stream, so that a late repetition cannot bring back a deleted room.
	var once []kv.Op
	if key := r.Header.Get("Idempotency-Key"); len(key) > maxLabel {
		return badRequest(fmt.Sprintf("the Idempotency-Key has %d bytes: want at most %d", len(key), maxLabel))
	} else if key != "" {
		once = append(once, kv.Put("requests/"+room+"/"+key, nil).If(0).WithTTL(repeatWindow))
	}

	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()

	id, err := s.rooms.Load().streams.Append(ctx, room, value, once...)
	if errors.Is(err, kv.ErrExists) {
		fmt.Fprintln(w, "a message with this Idempotency-Key was already stored")
		return nil
	} else if err != nil {
		return err
	}

	w.WriteHeader(http.StatusCreated)
	fmt.Fprintln(w, formatID(id))
	return nil
}

// readPost returns the request's post as JSON, which has no line breaks and so fits in a line of an event.
func readPost(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(clientTimeout))
	text, err := io.ReadAll(io.LimitReader(r.Body, maxText+1))
	from := cmp.Or(r.URL.Query().Get("from"), "anonymous")

	switch {
	case err != nil:
		return nil, badRequest("the message did not arrive: " + err.Error())
	case len(text) > maxText:
		return nil, errTooLarge
	case strings.TrimSpace(string(text)) == "":
		return nil, badRequest("the message is empty")
	case !utf8.Valid(text):
		return nil, badRequest("the message is not UTF-8")
	case len(from) > maxLabel || !utf8.ValidString(from):
		return nil, badRequest(fmt.Sprintf("the sender is %.70q: want at most %d bytes of UTF-8", from, maxLabel))
	}
	return json.Marshal(post{From: from, Text: string(text), Time: time.Now().UTC()})
}

// A page is a part of a room's history.
type page struct {
	Messages []json.RawMessage `json:"messages"`        // oldest first; expiry can leave none even if there is an older page
	Last     string            `json:"last"`            // the ID after which to follow, even if there are no messages
	Older    string            `json:"older,omitempty"` // the "upto" of the page before, if there may be one
}

// history responds with the page that ends with the ID in ?upto, or with the newest page.
func (s *server) history(w http.ResponseWriter, r *http.Request, room string) error {
	upTo, err := s.idOrLast(r.Context(), room, r.URL.Query().Get("upto"))
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()

	streams := s.rooms.Load().streams
	messages, err := streams.History(ctx, room, upTo, pageLength)
	if err != nil {
		return err
	}

	var older ID
	if len(messages) == pageLength {
		older = messages[0].Previous
	} else if older, err = streams.Older(ctx, room, upTo, pageLength); err != nil {
		return err
	}

	p := page{Messages: []json.RawMessage{}, Last: formatID(upTo)}
	for _, message := range messages {
		p.Messages = append(p.Messages, message.Value)
	}
	if older != (ID{}) {
		p.Older = formatID(older)
	}

	body, err := json.Marshal(p)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	_ = write(w, append(body, '\n')) // the client has left
	return nil
}

// events sends the messages after Last-Event-ID, after the ID in ?after, or from now on, as server-sent events.
// A follower that cannot continue gets the status 410, or the event "gone" if the response has begun. If the
// response ends in any other way, the client resumes on any node.
func (s *server) events(w http.ResponseWriter, r *http.Request, room string) error {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(s.running, cancel)()

	// A browser that reconnects repeats its first URL, so the header counts first.
	after, err := s.idOrLast(ctx, room, cmp.Or(r.Header.Get("Last-Event-ID"), r.URL.Query().Get("after")))
	if err != nil {
		return err
	}

	begun := false
	err = s.rooms.Load().hub.Follow(ctx, room, after, func(messages []Message) error {
		var text []byte
		switch {
		case !begun:
			begun = true
			w.Header().Set("Content-Type", "text/event-stream")
			w.Header().Set("Cache-Control", "no-store")
			w.Header().Set("X-Accel-Buffering", "no") // or nginx holds the events back

			// With this ID, a client can resume even before its first message.
			text = fmt.Appendf(text, "retry: 1000\nid: %s\n\n", formatID(after))
		case len(messages) == 0 && !s.node.Readiness().Ready():
			return errors.New("the node is not ready") // on a node that is cut off, a room would merely seem quiet
		case len(messages) == 0:
			text = []byte(":\n\n") // a comment keeps proxies from closing the response
		}

		for _, message := range messages {
			text = fmt.Appendf(text, "id: %s\ndata: %s\n\n", formatID(message.ID), message.Value)
		}
		return write(w, text)
	})

	switch {
	case !begun && ctx.Err() != nil:
		return fmt.Errorf("the server is stopping: %w", stele.ErrRetry)
	case !begun:
		return err
	case errors.Is(err, ErrGone):
		_ = write(w, fmt.Appendf(nil, "event: gone\ndata: %v\n\n", err)) // otherwise its next request gets 410
	}
	return nil
}

// write sends text at once. It fails if the client does not take it in time, which ends the response.
func write(w http.ResponseWriter, text []byte) error {
	out := http.NewResponseController(w)
	_ = out.SetWriteDeadline(time.Now().Add(clientTimeout))
	defer out.SetWriteDeadline(time.Time{})

	if _, err := w.Write(text); err != nil {
		return err
	}
	return out.Flush()
}

func (s *server) delete(w http.ResponseWriter, r *http.Request, room string) error {
	ctx, cancel := context.WithTimeout(r.Context(), time.Minute) // a large room takes several steps
	defer cancel()

	if err := s.rooms.Load().streams.Delete(ctx, room); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// idOrLast parses an ID from a request. If there is none, it returns that of the room's last message.
func (s *server) idOrLast(ctx context.Context, room, text string) (ID, error) {
	if text != "" {
		return parseID(text)
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.rooms.Load().streams.Last(ctx, room)
}

func formatID(id ID) string { return fmt.Sprintf("%d-%d", id.Number, id.Revision) }

func parseID(text string) (ID, error) {
	first, second, _ := strings.Cut(text, "-")
	number, badNumber := strconv.ParseUint(first, 10, 64)
	revision, badRevision := strconv.ParseUint(second, 10, 64)
	if badNumber != nil || badRevision != nil {
		return ID{}, badRequest(fmt.Sprintf("the ID is %.50q: want NUMBER-REVISION, as in a page or an event", text))
	}
	return ID{Number: number, Revision: kv.Revision(revision)}, nil
}
