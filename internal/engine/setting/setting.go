// Package setting changes cluster-wide settings for work that one lost response must not fail, such as
// a restore.
package setting

import (
	"context"
	"errors"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Set is like [metastore.Store.SetSetting], which is sent only once. It first tries to replace the value
// that this node knows, because such a request is sent again.
func Set(ctx context.Context, meta *metastore.Store, key, value string) error {
	known, _, _ := meta.Setting(key) // a client has no settings, and assumes that there is none

	err := meta.SwapSetting(ctx, key, known, value)
	if errors.Is(err, metastore.ErrStale) { // no attempt has had effect
		return meta.SetSetting(ctx, key, value)
	}
	return err
}

// Advance is like [metastore.Store.SwapSetting], for members that work towards the same end. It returns
// metastore.ErrStale whenever the setting has a third value, even if this call's change came before that.
// The caller must therefore decide its next step from the new value alone.
func Advance(ctx context.Context, meta *metastore.Store, key, from, to string, publish ...raftlog.Incarnation) error {
	err := meta.SwapSetting(ctx, key, from, to, publish...)
	if !errors.Is(err, raftlog.ErrOutcomeUnknown) || meta.Barrier(ctx) != nil {
		return err
	}

	if now, _, unread := meta.Setting(key); unread == nil && now != from && now != to {
		return metastore.ErrStale
	}
	return err
}
