package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
)

// keyOps change one key. Their commands are in package cli, which also has deleteKeys under "kv delete".
func keyOps() []declaration {
	return []declaration{
		unary("putKey", "PUT /kv/{store}/entry", Change, (*Server).putKey, "set the value of a key to the body\nIt replaces the key's TTL.").
			effect((*Server).putKeyEffect).op().consumes("application/octet-stream").needs(auth.Write),
		unary("deleteKey", "DELETE /kv/{store}/entry", Change, (*Server).deleteKey, "delete one key").effect((*Server).deleteKeyEffect).
			command("kv delete", func(w io.Writer, _ changeKeyIn, d api.DeletedKeys) { fmt.Fprintf(w, "keys deleted: %d\n", d.Deleted) }).
			op().needs(auth.Write),
	}
}

type changeKeyIn struct {
	keyIn
	IfRevision *kv.Revision `param:"if-revision" help:"change the key only if it has this <revision>; 0 means only if the key does not exist"`
}

// current returns the key's entry, whose revision is 0 if it is absent, or the conflict with IfRevision.
func (s *Server) current(ctx context.Context, in changeKeyIn) (kv.Entry, error) {
	store, err := openStore(ctx, s, "kv", in.storeRef, kv.Open)
	if err != nil {
		return kv.Entry{}, err
	}
	e, err := store.Get(ctx, in.Key)
	if err != nil && !errors.Is(err, kv.ErrNotFound) {
		return e, err
	}
	return e, in.check(e)
}

func (in changeKeyIn) check(e kv.Entry) error {
	if want := or(in.IfRevision, e.Revision); want != e.Revision {
		return &kv.ConflictError{Expected: want, Actual: e.Revision}
	}
	return nil
}

type putKeyIn struct {
	changeKeyIn
	TTL  time.Duration `param:"ttl" help:"<duration> after which the key expires (default: never)"`
	Body []byte
}

func (s *Server) putKey(ctx context.Context, in putKeyIn) (api.PutKey, error) {
	store, err := openStore(ctx, s, "kv", in.storeRef, kv.Open)
	if err != nil {
		return api.PutKey{}, err
	}
	put := kv.Put(in.Key, in.Body).WithTTL(in.TTL)
	if in.IfRevision != nil {
		put = put.If(*in.IfRevision)
	}
	revision, err := store.Commit(ctx, put)
	return api.PutKey{Revision: uint64(revision)}, err
}

func (s *Server) putKeyEffect(ctx context.Context, in putKeyIn) (e api.Effect, _ error) {
	old, err := s.current(ctx, in.changeKeyIn)
	if old.Revision == 0 {
		return api.Effect{Summary: "adds a key to the store " + in.Store, Harmless: true}, err
	}
	e.Summary = "replaces a value in the store " + in.Store
	oldEntry(&e, in.Store, old)
	return e, err
}

func (s *Server) deleteKey(ctx context.Context, in changeKeyIn) (d api.DeletedKeys, _ error) {
	store, err := openStore(ctx, s, "kv", in.storeRef, kv.Open)
	if err != nil {
		return d, err
	}
	_, err = store.Modify(ctx, in.Key, func(e kv.Entry) (kv.Op, error) {
		d.Deleted = int(min(e.Revision, 1))
		return kv.Delete(in.Key), in.check(e)
	})
	return d, err
}

func (s *Server) deleteKeyEffect(ctx context.Context, in changeKeyIn) (e api.Effect, _ error) {
	old, err := s.current(ctx, in)
	e.Summary = "deletes a key of the store " + in.Store
	e.Harmless = old.Revision == 0
	e.Count("keys deleted", int64(min(old.Revision, 1)))
	if !e.Harmless {
		oldEntry(&e, in.Store, old)
	}
	return e, err
}

// oldEntry adds an entry that is replaced or deleted to an effect.
func oldEntry(e *api.Effect, store string, old kv.Entry) {
	if len(old.Value) > maxOldBytes {
		e.Note("the old value has %d bytes, too many to show, so only a backup can bring it back", len(old.Value))
		return
	}
	oldEntries(e, store, []kv.Entry{old})
}

// oldEntries adds entries to an effect, with the commands that put them back.
func oldEntries(e *api.Effect, store string, old []kv.Entry) {
	e.Private = true
	for _, entry := range old {
		e.Was(api.Printable(entry.Key), api.Printable(string(entry.Value)))
		if !fitsCommand(entry.Key, string(entry.Value)) {
			continue
		}
		words := []string{"kv", "put", "-store", store, "-key", entry.Key, "-value", string(entry.Value)}
		if !entry.Expires.IsZero() {
			words = append(words, "-ttl", units.FormatDuration(max(time.Until(entry.Expires), time.Second).Round(time.Second)))
		}
		e.UndoWith(words...)
	}
	if missing := len(old) - len(e.Undo); missing > 0 {
		e.Note("no undo is given for %s with control characters or binary data", api.Plural(missing, "entry", "entries"))
	}
}
