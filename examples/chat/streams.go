package main

// This file keeps many small streams in one key-value store. It knows nothing of chats, so you can copy it.
//
//	streams/NAME/000000000001   a message, after the revision of the message before it
//	streams/NAME/000000000002
//	streams/NAME/~              the head: the number of the last message
//
// A message that shares its commit with the message before it cannot know that revision, and has 0 instead.
//
// The head never expires, so a stream keeps its place after its messages have. It sorts last, so that a
// deletion in several steps removes it last.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"net/url"
	"path"
	"strconv"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

const (
	streamsPrefix = "streams/"
	headName      = "~"
)

// ErrGone means that a stream cannot continue after an ID. The follower must start again from Last, which
// skips the messages that are still stored. A follower that needs them first pages back from that new ID with
// History, and handles the messages for which IsAfter reports true with its old ID.
var ErrGone = errors.New("the next messages have expired, or the stream was deleted or restored")

// An ID names a message. The zero ID is the position before a stream's first message.
type ID struct {
	// Number counts from 1, without gaps.
	Number uint64
	// Revision tells messages apart if a deletion or a restore has reused their number. However, restoring the
	// same backup twice reuses revisions too, so IDs can then repeat. For all such cases, see
	// https://github.com/stelelog/stele/blob/main/docs/backup.md#what-a-restore-brings-back.
	Revision kv.Revision
}

// IsAfter reports whether id was appended after other. The messages of one commit share a revision.
func (id ID) IsAfter(other ID) bool {
	return id.Revision > other.Revision || (id.Revision == other.Revision && id.Number > other.Number)
}

// A Message is an entry of a stream. It continues a follower's stream only if Previous is the follower's last ID.
type Message struct {
	ID       ID
	Previous ID
	Value    []byte
}

// Streams are the streams of one store. Their names may be any text. They are safe for concurrent use.
//
// While the store is deleted for a restore, calls fail with stele.ErrTopicDeleted, for which stele.HTTPStatus
// gives 404. Respond with 503 instead, so that clients try again and do not take their stream for deleted.
type Streams struct {
	store *kv.Store
	keep  time.Duration
	locks [1024]chan struct{} // by the hash of a stream's name
}

// NewStreams returns streams whose new messages expire after keep, or never if it is zero.
func NewStreams(store *kv.Store, keep time.Duration) *Streams {
	s := &Streams{store: store, keep: keep}
	for i := range s.locks {
		s.locks[i] = make(chan struct{}, 1)
	}
	return s
}

// Last returns the ID of a stream's last message, even if that has expired.
func (s *Streams) Last(ctx context.Context, stream string) (ID, error) {
	head, err := s.store.Get(ctx, prefixOf(stream)+headName)
	if errors.Is(err, kv.ErrNotFound) {
		return ID{}, nil
	} else if err != nil {
		return ID{}, err
	}

	number, err := strconv.ParseUint(string(head.Value), 10, 64)
	return ID{Number: number, Revision: head.Revision}, err
}

// Append durably adds a message, and commits the other operations in the same step. Its errors are those of
// kv.Store.Commit. To make it safe to repeat, pass an operation that creates a key with the request's ID.
func (s *Streams) Append(ctx context.Context, stream string, value []byte, also ...kv.Op) (ID, error) {
	return s.AppendAll(ctx, stream, [][]byte{value}, also...)
}

// AppendAll is like Append for one or more messages, which it adds atomically. It returns the ID of the last.
func (s *Streams) AppendAll(ctx context.Context, stream string, values [][]byte, also ...kv.Op) (ID, error) {
	// A head without a new message would get a revision that no follower can reach.
	if len(values) == 0 {
		return ID{}, errors.Join(stele.ErrRefused, errors.New("no messages to append"))
	}

	// The writers of one process take turns, or all but one of their commits would conflict.
	lock := s.locks[crc32.ChecksumIEEE([]byte(stream))%uint32(len(s.locks))]
	select {
	case lock <- struct{}{}:
		defer func() { <-lock }()
	case <-ctx.Done():
		return ID{}, errors.Join(stele.ErrRetry, ctx.Err())
	}

	for head := prefixOf(stream) + headName; ; {
		last, err := s.Last(ctx, stream)
		if err != nil {
			return ID{}, err
		}

		var ops []kv.Op
		number := last.Number
		previous := last.Revision
		for _, value := range values {
			number++
			ops = append(ops, kv.Put(keyOf(stream, number), fmt.Appendf(nil, "%d %s", previous, value)).WithTTL(s.keep))
			previous = 0
		}
		ops = append(ops, kv.Put(head, fmt.Append(nil, number)).If(last.Revision))

		revision, err := s.store.Commit(ctx, append(ops, also...)...)
		if conflict, ok := errors.AsType[*kv.ConflictError](err); ok && conflict.Key == head {
			continue // a writer on another node was faster
		} else if err != nil {
			return ID{}, err
		}
		return ID{Number: number, Revision: revision}, nil
	}
}

// History returns what is left of the limit messages that end with upTo, oldest first. For the newest page,
// pass the result of Last. For an older page, pass Previous of the first message if the page was full, and
// otherwise the result of Older. limit is 1 to 10,000.
func (s *Streams) History(ctx context.Context, stream string, upTo ID, limit uint64) ([]Message, error) {
	var messages []Message
	end := keyOf(stream, upTo.Number)
	for after := keyOf(stream, upTo.Number-min(upTo.Number, limit)); after != "" && after < end; {
		page, err := s.store.List(ctx, prefixOf(stream), kv.ListConfig{After: after, Limit: int(limit)})
		if err != nil {
			return nil, err
		}

		for _, entry := range page.Entries {
			// A higher revision is that of a stream which has taken the name since.
			if entry.Key <= end && entry.Revision <= upTo.Revision {
				messages = append(messages, messageOf(entry))
			}
		}
		after = page.Next
	}
	return messages, nil
}

// Older returns the upTo of the page before a short or empty page, or the zero ID if no older message is stored.
// A short page need not be the oldest, because once keep is lowered, new messages expire before old ones.
// The result is only for History: a follower cannot continue after it.
func (s *Streams) Older(ctx context.Context, stream string, upTo ID, limit uint64) (ID, error) {
	if upTo.Number <= limit {
		return ID{}, nil
	}

	page, err := s.store.List(ctx, prefixOf(stream), kv.ListConfig{Limit: 1})
	if err != nil || len(page.Entries) == 0 {
		return ID{}, err
	}

	older := ID{Number: upTo.Number - limit, Revision: upTo.Revision}
	if oldest := page.Entries[0]; oldest.Key > keyOf(stream, older.Number) || oldest.Revision > older.Revision {
		return ID{}, nil
	}
	return older, nil
}

// After returns up to limit messages that follow an ID without a gap, or ErrGone. It returns none at the end.
func (s *Streams) After(ctx context.Context, stream string, after ID, limit uint64) ([]Message, error) {
	last, err := s.Last(ctx, stream)
	if err != nil || last == after {
		return nil, err
	} else if last.Number <= after.Number {
		return nil, ErrGone
	}

	count := min(limit, last.Number-after.Number)
	messages, err := s.History(ctx, stream, ID{Number: after.Number + count, Revision: last.Revision}, count)
	if err == nil && (uint64(len(messages)) < count || messages[0].Previous != after) {
		return nil, ErrGone
	}
	return messages, err
}

// Delete removes a stream, whose name can then be used again. After an error, older messages may be gone.
func (s *Streams) Delete(ctx context.Context, stream string) error {
	_, err := s.store.DeletePrefix(ctx, prefixOf(stream))
	return err
}

// prefixOf escapes the name, so that no stream's prefix begins another's.
func prefixOf(stream string) string { return streamsPrefix + url.PathEscape(stream) + "/" }

// keyOf pads the number, because keys sort as text.
func keyOf(stream string, number uint64) string {
	return fmt.Sprintf("%s%012d", prefixOf(stream), number)
}

// messageOf decodes an entry that AppendAll has written.
func messageOf(entry kv.Entry) Message {
	before, value, _ := bytes.Cut(entry.Value, []byte(" "))
	previous, _ := strconv.ParseUint(string(before), 10, 64)
	number, _ := strconv.ParseUint(path.Base(entry.Key), 10, 64)
	if previous == 0 && number > 1 { // the same commit has written the message before it
		previous = uint64(entry.Revision)
	}

	return Message{
		ID:       ID{Number: number, Revision: entry.Revision},
		Previous: ID{Number: number - 1, Revision: kv.Revision(previous)},
		Value:    value,
	}
}
