package membership

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

// The package's Example runs the drivers on their defaults.
func TestAnEmptyConfigurationNamesWhatItLacks(t *testing.T) {
	lacks := func(field string, err error) {
		t.Helper()
		var invalid *ConfigError
		require.ErrorAs(t, err, &invalid)
		require.Equal(t, field, invalid.Field)
	}
	ctx := t.Context()
	genesis := NewGenesis(GenesisConfig{})
	joiner := NewJoiner(JoinerConfig{})

	_, err := genesis.Run(ctx)
	lacks("Save", err)
	_, err = Enter(ctx, genesis, joiner)
	lacks("Save", err)
	_, err = joiner.Once(ctx)
	lacks("Caller", err)
	_, err = NewSteward(StewardConfig{})
	lacks("Meta", err)

	lacks("Caller", joiner.Run(ctx, false))
	lacks("Leader", NewHeartbeater(HeartbeaterConfig{}).Run(ctx))
	lacks("Leader", NewPromoter(PromoterConfig{}).Run(ctx))
	lacks("Leader", new(Orders).Promote(ctx, 1))
}

func TestOrdersWithoutALeaderEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		orders := Orders{ToLeader: ToLeader{
			Leader: func() (raftlog.NodeID, <-chan struct{}) { return 0, nil },
			Here:   func(context.Context, string, []byte) ([]byte, error) { return nil, nil },
			Caller: struct{ NodeCaller }{},
		}}
		require.ErrorIs(t, orders.Promote(t.Context(), 1), ErrNoLeader)
	})
}
