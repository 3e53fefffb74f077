package kv_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/topic/kv"
)

func TestListingsAgreeWithAModel(t *testing.T) {
	runService(t, 1, func(s *service) {
		keys := []string{"A", "_stele/handled/x", "_stele/own", "a", "b", "b\x00", "b/1", "b/2", "b/3", "b0", "z", "\xff", "\xff\xff"}
		for _, key := range keys {
			s.store.put(key, "v")
		}

		// Scans skip this run of deleted keys.
		s.store.fill("b/2/", 3000)
		s.OK(s.store.DeletePrefix(s.Ctx, "b/2/"))

		rng := rand.New(rand.NewPCG(1, 0))
		bounds := append([]string{"", "", "", "", "b/", "b/2/5", "c"}, keys...)
		for range 500 {
			prefix := []string{"", "b", "b/", "\xff", "_", "_stele/"}[rng.IntN(6)]
			cfg := kv.ListConfig{
				Reverse:  rng.IntN(2) == 0,
				After:    bounds[rng.IntN(len(bounds))],
				Until:    bounds[rng.IntN(len(bounds))],
				Limit:    rng.IntN(4),
				KeysOnly: rng.IntN(2) == 0,
			}
			what := fmt.Sprintf("%q %#v", prefix, cfg)

			precedes := func(a, b string) bool { return a != b && (a < b) != cfg.Reverse }
			var want []string
			for _, key := range keys {
				inRange := (cfg.After == "" || precedes(cfg.After, key)) && (cfg.Until == "" || precedes(key, cfg.Until))
				hidden := key == "_stele/handled/x" && prefix != "_stele/"
				if strings.HasPrefix(key, prefix) && inRange && !hidden {
					want = append(want, key)
				}
			}
			if cfg.Reverse {
				slices.Reverse(want)
			}

			var got []string
			for more := true; more; more = cfg.After != "" {
				page, err := s.store.List(s.Ctx, prefix, cfg)
				s.NoError(err)
				for _, e := range page.Entries {
					s.Equal(cfg.KeysOnly, e.Value == nil)
					got = append(got, e.Key)
				}
				cfg.After = page.Next
			}
			s.Equal(want, got, what)
		}
	})
}
