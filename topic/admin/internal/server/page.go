package server

import (
	"net/http"

	"github.com/stelelog/stele/topic/statuspage"
)

const pagePath = "/ui"

func (s *Server) statusPage() http.Handler {
	page := statuspage.Handler(s.node)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		limitTime(w, r)
		s.lastOfConnection(w)
		page.ServeHTTP(w, r)
	})
}
