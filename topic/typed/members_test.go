package typed_test

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/typed"
)

type audited struct {
	By string `json:"by,omitempty"`
}

// An account is the old build's type.
type account struct {
	audited
	Cents int              `json:",omitempty"`
	Note  string           `json:"note,omitempty"`
	Plan  *struct{ N int } `json:",omitempty"`
}

type selfDecoding struct{ Cents int }

func (s *selfDecoding) UnmarshalJSON([]byte) error { return nil }

// rewrite stores a value, replaces it with v by Modify and by PutIn after each kind of read, and checks the results.
func rewrite[T any](t *testing.T, ctx context.Context, s typed.Store[T], stored string, v T, want string) {
	t.Helper()
	putAfter := func(read func(context.Context, *kv.Tx) error) func() (kv.Revision, error) {
		return func() (kv.Revision, error) {
			return s.KV.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
				require.NoError(t, read(ctx, tx))
				require.NoError(t, s.PutIn(tx, "k", v))
				return s.PutIn(tx, "k", v)
			})
		}
	}

	for _, write := range []func() (kv.Revision, error){
		func() (kv.Revision, error) {
			return s.Modify(ctx, "k", func(typed.Entry[T]) (kv.Op, error) { return s.Op("k", v) })
		},
		putAfter(func(ctx context.Context, tx *kv.Tx) error { return errorOf(s.GetIn(ctx, tx, "k")) }),
		putAfter(func(ctx context.Context, tx *kv.Tx) error { return errorOf(s.GetManyIn(ctx, tx, "k", "absent")) }),
		putAfter(func(ctx context.Context, tx *kv.Tx) error { return errorOf(s.ListIn(ctx, tx, "", kv.ListConfig{})) }),
		putAfter(func(ctx context.Context, _ *kv.Tx) error { return errorOf(s.Get(ctx, "k")) }),
	} {
		require.NoError(t, errorOf(s.KV.Put(ctx, "k", []byte(stored))))
		require.NoError(t, errorOf(write()))
		requireStored(t, ctx, s.KV, want)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func requireStored(t *testing.T, ctx context.Context, store *kv.Store, want string) {
	t.Helper()
	e, err := store.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, want, string(e.Value))
}

func TestAnOldBuildKeepsTheFieldsOfANewOne(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		const stored = `{"cents":1,"NOTE":"x","by":"ann","Plan":{"N":1,"New":2},"Suspended":true,"ID":9007199254740993}`
		const kept = `"ID":9007199254740993,"Suspended":true}`

		// The fields that the old build clears stay cleared.
		rewrite(t, ctx, typed.JSONStore[account](r.store), stored, account{Cents: 2}, `{"Cents":2,`+kept)
		rewrite(t, ctx, typed.JSONStore[*account](r.store), stored, &account{}, `{`+kept)
	})
}

func TestOtherWritesReplaceTheWholeValue(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		const stored = `{"Cents":1,"Former":7}`
		rewrite(t, ctx, typed.JSONStore[map[string]int](r.store), stored, map[string]int{"Cents": 2}, `{"Cents":2}`)
		rewrite(t, ctx, typed.JSONStore[selfDecoding](r.store), stored, selfDecoding{2}, `{"Cents":2}`)
		rewrite(t, ctx, typed.JSONStore[*account](r.store), stored, nil, `null`)

		renaming := typed.JSONStore[account](r.store)
		renaming.Unmarshal = func(b []byte, a *account) error {
			var all map[string]int
			err := json.Unmarshal(b, &all)
			a.Cents = max(all["Cents"], all["Former"])
			return err
		}
		rewrite(t, ctx, renaming, stored, account{Cents: 2}, `{"Cents":2}`)

		accounts := typed.JSONStore[account](r.store)
		for _, write := range []func(kv.Revision) (kv.Revision, error){
			func(kv.Revision) (kv.Revision, error) { return accounts.Put(ctx, "k", account{}) },
			func(old kv.Revision) (kv.Revision, error) { return accounts.Update(ctx, "k", account{}, old) },
			func(kv.Revision) (kv.Revision, error) {
				return r.store.Transact(ctx, func(_ context.Context, tx *kv.Tx) error { return accounts.PutIn(tx, "k", account{}) })
			},
			func(kv.Revision) (kv.Revision, error) {
				return r.store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
					require.NoError(t, errorOf(accounts.GetIn(ctx, tx, "k")))
					tx.Add(kv.Delete("k"))
					return accounts.PutIn(tx, "k", account{})
				})
			},
		} {
			old, err := r.store.Put(ctx, "k", []byte(stored))
			require.NoError(t, err)
			require.NoError(t, errorOf(write(old)))
			requireStored(t, ctx, r.store, `{}`)
		}
	})
}
