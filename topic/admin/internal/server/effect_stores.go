package server

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/kv"
)

// An effect holds the old keys and values only up to these limits.
const (
	maxOldKeys  = 100
	maxOldBytes = 16 << 10
)

// fitsCommand reports whether texts can be the arguments of an undo.
func fitsCommand(texts ...string) bool {
	all := strings.Join(texts, " ")
	return len(all) <= maxOldBytes && quote.Terminal(all) == all
}

func (s *Server) deleteKeysEffect(ctx context.Context, in deleteKeysIn) (e api.Effect, _ error) {
	store, err := openStore(ctx, s, "kv", in.storeRef, kv.Open)
	if err != nil {
		return e, err
	}

	keys := api.Count{What: "keys deleted"}
	size := 0
	var old []kv.Entry
	marks := false
	for entry, err := range allWithHidden(ctx, store, in.Prefix) {
		if err != nil && keys.N == 0 {
			return e, err
		}
		if err != nil || keys.N == maxCounted {
			keys.AtLeast = true
			break
		}

		keys.N++
		marks = marks || strings.HasPrefix(entry.Key, kvstate.HandledPrefix)
		size += len(entry.Key) + len(entry.Value)
		if keys.N <= maxOldKeys && size <= maxOldBytes {
			old = append(old, entry)
		}
	}

	e.Summary = "deletes keys of the store " + in.Store
	e.Counts = []api.Count{keys}
	e.Harmless = keys.N == 0
	if marks {
		e.Note("the keys under %s mark handled jobs and records, which can then be handled again", kvstate.HandledPrefix)
	}
	if keys.AtLeast || int64(len(old)) < keys.N {
		e.Note("they are too many or too large to show, so only a backup can bring them back")
		return e, nil
	}
	oldEntries(&e, in.Store, old)
	return e, nil
}

// libraryKeys begins the keys that the library writes. A listing has all of them only if its prefix begins with it too.
const libraryKeys = "_stele/"

// allWithHidden is store.All, but yields every key that DeletePrefix removes. The library's keys come first.
func allWithHidden(ctx context.Context, store *kv.Store, prefix string) iter.Seq2[kv.Entry, error] {
	if !strings.HasPrefix(libraryKeys, prefix) {
		return store.All(ctx, prefix)
	}

	return func(yield func(kv.Entry, error) bool) {
		for entry, err := range store.All(ctx, libraryKeys) {
			if !yield(entry, err) {
				return
			}
		}
		for entry, err := range store.All(ctx, prefix) {
			if !strings.HasPrefix(entry.Key, libraryKeys) && !yield(entry, err) {
				return
			}
		}
	}
}

func (s *Server) breakLeaseEffect(ctx context.Context, in breakIn) (e api.Effect, _ error) {
	l, err := s.getLease(ctx, in.leaseIn)
	if err != nil {
		return e, err
	}
	if in.Token != 0 && in.Token != l.Token {
		return e, errNoEntry
	}

	e.Summary = fmt.Sprintf("takes the lease with token %d of the set %s from its holder", l.Token, in.Store)
	e.Private = true
	e.Count("waiters", int64(l.Waiters))
	if in.Force {
		e.Note("it is free at once, so a live holder works beside the next one until it tries to renew")
	} else {
		e.Note("it passes on when it is released, or expires within %s", l.TTL)
	}
	e.Was("holder", l.ValueText())
	return e, nil
}

func (s *Server) cancelScheduledEffect(ctx context.Context, in idIn) (api.Effect, error) {
	e, found, err := s.scheduledEffect(ctx, in, "removes")
	if err == nil && !found {
		err = errNoEntry
	}
	return e, err
}

func (s *Server) addScheduledEffect(ctx context.Context, in addScheduledIn) (api.Effect, error) {
	e, found, err := s.scheduledEffect(ctx, in.idIn, "replaces")
	if !found || in.IfAbsent {
		e = api.Effect{Summary: "replaces nothing in " + in.phrase(), Harmless: true}
	}
	return e, err
}

// scheduledEffect is the effect of an operation that does away with a scheduled record.
func (s *Server) scheduledEffect(ctx context.Context, in idIn, verb string) (e api.Effect, found bool, _ error) {
	scheduler, err := s.openScheduler(ctx, in.schedulerRef)
	if err != nil {
		return e, false, err
	}
	it, found, err := scheduler.Get(ctx, in.ID)
	if err != nil || !found {
		return e, false, err
	}

	e.Summary = fmt.Sprintf("%s a record of %s that is due at %s", verb, in.phrase(), when(it.At))
	if !recurring.IsBlank(it.Record) && !s.allows(requestOf(ctx), permit.Of(permit.View, it.Topic)) {
		e.Note("the old record needs read access to its topic")
		return e, true, nil
	}

	e.Private = true
	content, _ := api.ContentOf(&it.Record, maxOldBytes)
	e.Was("topic", it.Topic)
	e.Was("repeat", cmp.Or(it.Repeat, "-"))
	e.Was("key", content.KeyText())
	e.Was("value", content.ValueText())

	key := string(it.Record.Key)
	value := string(it.Record.Value)
	if len(it.Record.Headers) > 0 || !fitsCommand(in.ID, key, value) {
		e.Note("the command cannot add it again: it has headers, control characters or too many bytes")
		return e, true, nil
	}

	words := []string{"schedule", "add", "-store", in.Store, "-id", in.ID, "-topic", it.Topic}
	if in.KV {
		words = append(words, "-kv")
	}
	for _, flag := range [][2]string{{"-key", key}, {"-value", value}, {"-repeat", it.Repeat}} {
		if flag[1] != "" {
			words = append(words, flag[:]...)
		}
	}
	if it.Repeat == "" {
		words = append(words, "-at", it.At.UTC().Format(time.RFC3339Nano))
	}
	e.UndoWith(words...)
	return e, true, nil
}
