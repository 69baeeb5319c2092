// Package uplot embeds an unmodified copy of the plotting library uPlot 1.6.32 from npm (https://github.com/leeoniya/uPlot, MIT).
// The page and the reports of load tests use it.
package uplot

import _ "embed"

var (
	// Script defines the global uPlot.
	//go:embed uplot-1.6.32.iife.min.js
	Script string
	// Style is the style sheet that a plot needs.
	//go:embed uplot-1.6.32.min.css
	Style string
	// License must accompany each copy of Script.
	//go:embed uplot-LICENSE.txt
	License string
)
