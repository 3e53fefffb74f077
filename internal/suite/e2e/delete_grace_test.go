//go:build integration

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/admin"
)

// graces gives each member the DeleteGrace with its index.
func graces(all ...time.Duration) func(*stele.Config) {
	return func(cfg *stele.Config) {
		for i, grace := range all {
			if cfg.Name == fmt.Sprint("node-", i) {
				cfg.DeleteGrace = grace
			}
		}
	}
}

// graceOfDeleted returns for how long the deleted topic "t" is kept, and frees its name.
func graceOfDeleted(f *feature.Fixture) time.Duration {
	f.Helper()
	all, err := f.Current().ListTopics(f.Ctx)
	require.NoError(f, err)
	if len(all) == 0 {
		return 0
	}

	require.Equal(f, stele.TopicRetired, all[0].State)
	require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t", stele.WithGrace(0)))
	return all[0].Deletion.Until.Time().Sub(all[0].Deletion.At.Time())
}

func TestTheMembersGraceHoldsForWhoeverNamesNone(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		client := f.Connect()
		brief := f.Connect(func(cfg *stele.ClientConfig) { cfg.DeleteGrace = time.Minute })

		for _, c := range []struct {
			who  string
			node *stele.Node
			opts []stele.DeleteOption
			want time.Duration
		}{
			{"a client", client, nil, 72 * time.Hour},
			{"a member without the setting", f.Node(0), nil, 72 * time.Hour},
			{"an option that was never set", client, []stele.DeleteOption{{}}, 72 * time.Hour},
			{"a member with its own setting", f.Node(1), nil, time.Hour},
			{"a client with its own setting", brief, nil, time.Minute},
			{"a call that names one", client, []stele.DeleteOption{stele.WithGrace(2 * time.Hour)}, 2 * time.Hour},
			{"a call that wants none", client, []stele.DeleteOption{stele.WithGrace(0)}, 0},
		} {
			f.Create("t", stele.TopicConfig{})
			require.NoError(f, c.node.DeleteTopic(f.Ctx, "t", c.opts...), c.who)
			require.Equal(f, c.want, graceOfDeleted(f), c.who)
		}
	}, graces(0, time.Hour, 72*time.Hour))
}

func TestTheAPIOfAClientAnnouncesAndUsesTheMembersGrace(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		api, err := admin.New(f.Connect(), admin.Config{Insecure: true})
		require.NoError(f, err)
		defer api.Close(f.Ctx)
		remove := func(path string) string {
			w := httptest.NewRecorder()
			api.ServeHTTP(w, httptest.NewRequestWithContext(f.Ctx, http.MethodDelete, "http://localhost"+path, nil))
			require.Less(f, w.Code, 300, w.Body.String())
			return w.Body.String()
		}

		f.Create("t", stele.TopicConfig{})
		require.Contains(f, remove("/dry-run/topics/t"), "with a grace period of 72h")
		require.Contains(f, remove("/dry-run/topics/t?grace=0s"), "permanently deletes")
		remove("/topics/t")
		require.Equal(f, 72*time.Hour, graceOfDeleted(f))
	}, graces(72*time.Hour))
}

func TestASilentMemberDoesNotHoldUpADeletion(t *testing.T) {
	for _, grace := range []time.Duration{0, time.Hour} {
		feature.Run(t, 3, func(f *feature.Fixture) {
			client := f.Connect()
			f.Via = f.MetadataLeader()
			silent := (f.Via + 1) % 3
			f.Partition(silent)
			f.CutClient(client, silent)
			time.Sleep(5 * time.Second) // too short for it to be marked dead

			for _, node := range []*stele.Node{f.Current(), client} {
				f.Create("t", stele.TopicConfig{})
				ctx, cancel := context.WithTimeout(f.Ctx, 500*time.Millisecond)
				require.NoError(f, node.DeleteTopic(ctx, "t"))
				cancel()
				require.Equal(f, grace, graceOfDeleted(f))
			}
		}, graces(grace, grace, grace))
	}
}
