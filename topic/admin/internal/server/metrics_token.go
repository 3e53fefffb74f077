package server

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

const metricsPath = "/metrics"

// metricsTokenOf returns the token that allows only reading the metrics. It is derived from the API's token, so
// all nodes have it without a further secret to distribute. Scrapers store it, so the derivation must not change.
func metricsTokenOf(token string) string {
	mac := hmac.New(sha256.New, []byte(token))
	mac.Write([]byte("stele metrics"))
	return hex.EncodeToString(mac.Sum(nil))
}

func (s *Server) metricsToken(context.Context, none) (api.MetricsToken, error) {
	if s.config.Token == "" {
		return api.MetricsToken{}, badRequest("this node has no API token, so it has no token for its metrics either")
	}
	return api.MetricsToken{Token: metricsTokenOf(*s.token.Load())}, nil
}

func printMetricsToken(w io.Writer, _ none, t api.MetricsToken) { fmt.Fprintln(w, t.Token) }
