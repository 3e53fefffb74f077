//go:build integration

package server

import (
	"context"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestANamePatternMatchesWholeNames(t *testing.T) {
	for _, c := range []struct {
		pattern, name string
		want          bool
	}{
		{"web-*", "web-1/a", true},
		{"web-*", "old-web-1", false},
		{"web", "web-1", false},
		{"*-cache", "web-cache", true},
		{"web-?", "web-é", true},
		{"web-?", "web-10", false},
		{"a.b", "axb", false},
		{"a|b", "a", false},
		{"[a]", "[a]", true},
		{`a\*`, `a\b`, true},
	} {
		var p namePattern
		require.NoError(t, p.UnmarshalText([]byte(c.pattern)))
		require.Equal(t, c.want, p.regexp.MatchString(c.name), "%+v", c)
	}

	require.ErrorContains(t, new(namePattern).UnmarshalText([]byte("\xff*")), "want 1 to 255 bytes")
}

func TestAPruningKeepsAGroupThatIsUsedAfterItWasListed(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		node := f.Node(0)
		f.Create("t", stele.TopicConfig{})
		names := []string{"abandoned", "joined", "joined-and-left"}
		for _, name := range names {
			require.NoError(f, node.ResetGroup(f.Ctx, name, "t", stele.FromStart()))
		}

		s := New(node, Config{Insecure: true})
		ctx := context.WithValue(f.Ctx, userKey{}, User{Access: Change})
		ctx = context.WithValue(ctx, requestKey{}, httptest.NewRequest("DELETE", "/groups", nil))
		var all namePattern
		require.NoError(f, all.UnmarshalText([]byte("*")))
		groups, err := s.matchGroups(ctx, all)
		require.NoError(f, err)
		require.Len(f, groups, 3)

		f.OK(node.NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "joined", Topics: []string{"t"}}))
		c, err := node.NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "joined-and-left", Topics: []string{"t"}})
		require.NoError(f, err)
		require.NoError(f, c.Close(f.Ctx))

		deleted, err := s.deleteUnused(ctx, groups)
		require.NoError(f, err)
		require.Equal(f, groups[:1], deleted)

		left, err := node.ListGroups(f.Ctx)
		require.NoError(f, err)
		require.Equal(f, names[1:], left)
	})
}
