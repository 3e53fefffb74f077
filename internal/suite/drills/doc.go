// Package drills causes each kind of problem through the public API, sees it listed, follows its advice and
// sees it end.
package drills
